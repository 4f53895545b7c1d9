package local

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// slowLog counts entries, and delays each as a disk and a network would.
type slowLog struct {
	*SoloLog
	entries atomic.Int64
}

func (l *slowLog) Propose(ctx context.Context, c state.Command) (state.Result, error) {
	l.entries.Add(1)
	time.Sleep(5 * time.Millisecond)
	return l.SoloLog.Propose(ctx, c)
}

// Removing a thousand workers concurrently and purging their slots takes only a few log entries. Each
// caller gets its own result.
func TestRemovalOfManyWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const workers = 1000
		solo, err := NewSoloLog(state.Member{Name: "n", ServerID: "s", Boot: 1}, 4)
		if err != nil {
			t.Fatal(err)
		}
		log := &slowLog{SoloLog: solo}
		n, err := New(Config{Name: "n"}, Deps{Log: log, Index: reference.New(reference.Config{}), Network: transporttest.NewNetwork(transporttest.NetworkConfig{})})
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() {
			if err := n.Run(ctx); err != nil {
				t.Error(err)
			}
		})
		defer running.Wait()
		defer stop()
		for i := range workers {
			err := n.Register(t.Context(), catalog.Registration{Worker: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://e%d:1", i)})
			if err != nil {
				t.Fatal(err)
			}
		}
		before := log.entries.Load()
		var removing sync.WaitGroup
		for i := range workers + 1 { // the last worker is not registered
			removing.Go(func() {
				if err := n.Unregister(t.Context(), catalog.Unregistration{Worker: fmt.Sprint(i), Model: "m"}); (err != nil) != (i == workers) {
					t.Errorf("worker %d: %v", i, err)
				}
			})
		}
		removing.Wait()
		if entries := log.entries.Load() - before; entries > 10 {
			t.Errorf("%d entries for %d workers", entries, workers)
		}
		if v := n.View(); len(v.Catalog.Workers()) != 0 || len(v.ToPurge["n"]) != 0 {
			t.Errorf("%d workers are left, %d slots are not purged", len(v.Catalog.Workers()), len(v.ToPurge["n"]))
		}
	})
}

// A burst that is spread over time takes few entries even with a fast log. Sequential commands are not
// delayed.
func TestBurstOverTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var entries atomic.Int64
		var all sync.WaitGroup
		b := batcher{
			run: func(fn func(context.Context)) { all.Go(func() { fn(t.Context()) }) },
			propose: func(_ context.Context, c state.Command) (state.Result, error) {
				entries.Add(1)
				time.Sleep(time.Millisecond)
				return state.Result{Parts: make([]state.Result, len(c.Batch))}, nil
			},
		}
		submit := func() {
			if _, err := b.submit(t.Context(), state.Command{}); err != nil {
				t.Error(err)
			}
		}
		for range 1000 {
			all.Go(submit)
			time.Sleep(100 * time.Microsecond)
		}
		all.Wait()
		if n := entries.Load(); n > 10 {
			t.Errorf("%d entries in 100 ms", n)
		}
		began := time.Now()
		for range 10 {
			submit()
		}
		if took := time.Since(began); took != 10*time.Millisecond {
			t.Errorf("ten commands in turn took %v", took)
		}
	})
}
