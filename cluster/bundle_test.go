package cluster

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
	"github.com/kvcluster/kvcluster/transport/memory"
)

// slowLog takes as long for an entry as a disk and a network do, and counts them.
type slowLog struct {
	*SoloLog
	entries atomic.Int64
}

func (l *slowLog) Propose(ctx context.Context, c state.Command) (state.Result, error) {
	l.entries.Add(1)
	time.Sleep(5 * time.Millisecond)
	return l.SoloLog.Propose(ctx, c)
}

// A thousand workers that are removed at the same time cost a few entries of the log, their
// slots another few, and each caller hears what became of his.
func TestRemovalOfManyWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const workers = 1000
		solo, err := NewSoloLog(state.Member{Name: "n", ServerID: "s", Boot: 1}, 4)
		if err != nil {
			t.Fatal(err)
		}
		log := &slowLog{SoloLog: solo}
		n, err := New(Config{Name: "n"}, Deps{Log: log, Index: reference.New(reference.Config{}), Network: memory.New(memory.Config{})})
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
			err := n.Register(t.Context(), catalog.Registration{Instance: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://e%d:1", i)})
			if err != nil {
				t.Fatal(err)
			}
		}
		before := log.entries.Load()
		var removing sync.WaitGroup
		for i := range workers + 1 { // the last is not there
			removing.Go(func() {
				if err := n.Unregister(t.Context(), catalog.Unregistration{Instance: fmt.Sprint(i), Model: "m"}); (err != nil) != (i == workers) {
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

// A crowd that arrives over some time costs few entries also where the log is fast, and one command
// after the other waits for nothing but the log.
func TestCrowdOverTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var entries atomic.Int64
		var all sync.WaitGroup
		b := bundle{
			run: func(fn func(context.Context)) { all.Go(func() { fn(t.Context()) }) },
			propose: func(_ context.Context, c state.Command) (state.Result, error) {
				entries.Add(1)
				time.Sleep(time.Millisecond)
				return state.Result{Parts: make([]state.Result, len(c.Batch))}, nil
			},
		}
		ask := func() {
			if _, err := b.ask(t.Context(), state.Command{}); err != nil {
				t.Error(err)
			}
		}
		for range 1000 {
			all.Go(ask)
			time.Sleep(100 * time.Microsecond)
		}
		all.Wait()
		if n := entries.Load(); n > 10 {
			t.Errorf("%d entries in 100 ms", n)
		}
		began := time.Now()
		for range 10 {
			ask()
		}
		if took := time.Since(began); took != 10*time.Millisecond {
			t.Errorf("ten commands in turn took %v", took)
		}
	})
}
