package tree

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// The apply latency includes the time in the ring, and a lane's busy time never exceeds the elapsed time.
func TestLaneTimes(t *testing.T) {
	before := time.Now()
	x, err := Open(Config{Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w := x.NewWriter()
	defer w.Close()
	const wait = 20 * time.Millisecond
	release := holdLane(t, x, 0)
	var b indexer.FrameBuilder
	for run := range indexer.Run(2 * sampleFrames) {
		b.Reset(indexer.Header{Incarnation: 1, AssignmentEpoch: 1})
		locals, engines := b.Store(indexer.Device, run, 0, indexer.Parent{}, 1)
		locals[0], engines[0] = uint64(run)+1, 1
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(wait)
	release()
	if err := w.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	last := x.Stats().Lanes[0]
	timed := uint64(0)
	for i, n := range last.Apply.Counts {
		if timed += n; n > 0 && i < len(last.Apply.Bounds) && last.Apply.Bounds[i] < wait {
			t.Errorf("%d frames that waited %v count as below %v", n, wait, last.Apply.Bounds[i])
		}
	}
	if timed == 0 || timed > 2 || last.Apply.Sum < time.Duration(timed)*wait {
		t.Errorf("%d frames timed, %v in all", timed, last.Apply.Sum)
	}
	for range 100 {
		now := x.Stats().Lanes[0]
		if wall := time.Since(before); now.Busy < last.Busy || now.Busy > wall {
			t.Fatalf("busy for %v, then for %v, of %v", last.Busy, now.Busy, wall)
		}
		last = now
	}
}

func TestTheFirstWorkAfterAWakeUpCountsAsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x, err := Open(Config{Lanes: 1})
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		time.Sleep(time.Minute)
		err = x.do(t.Context(), 0, func(*Lane) { time.Sleep(time.Second) })
		time.Sleep(time.Minute)
		if busy := x.Stats().Lanes[0].Busy; err != nil || busy != time.Second {
			t.Errorf("busy for %v: %v", busy, err)
		}
	})
}

// A lane keeps freed pages until it has been idle for idleReleaseDelay. With a memory limit it releases them
// at once.
func TestPagesAreKeptWhileBusy(t *testing.T) {
	for _, limit := range []uint64{0, 1 << 30} {
		synctest.Test(t, func(t *testing.T) {
			x, err := Open(Config{Lanes: 1, MemoryLimit: limit})
			if err != nil {
				t.Fatal(err)
			}
			defer x.Close()
			w := x.NewWriter()
			defer w.Close()
			var b indexer.FrameBuilder
			write := func(build func()) {
				b.Reset(indexer.Header{Incarnation: 1, AssignmentEpoch: 1})
				build()
				if err := w.Write(b.Frame()); err != nil {
					t.Fatal(err)
				}
				time.Sleep(idleReleaseDelay / 10)
			}
			for run := range indexer.Run(20) {
				write(func() {
					locals, _ := b.Store(indexer.Device, run, 0, indexer.Parent{}, 10_000)
					locals[0] = uint64(run) + 1
				})
			}
			full := x.Stats().Reserved
			write(func() { b.Clear(indexer.AllTiers) })
			if busy := x.Stats().Reserved; (busy > full/2) != (limit == 0) {
				t.Errorf("limit %d: %d of %d bytes are kept while busy", limit, busy, full)
			}
			time.Sleep(2 * idleReleaseDelay)
			if idle := x.Stats().Reserved; idle > full/2 {
				t.Errorf("limit %d: %d of %d bytes are kept at rest", limit, idle, full)
			}
		})
	}
}

// endsWhileWaiting is a context that is canceled when its user begins to wait for it.
type endsWhileWaiting struct {
	context.Context
	cancel func()
}

func (c endsWhileWaiting) Done() <-chan struct{} {
	c.cancel()
	return c.Context.Done()
}

// A lane must not write to the caller's slice after PartitionBlocks has returned.
func TestPartitionBlocksAfterCancel(t *testing.T) {
	x, err := Open(Config{Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w := x.NewWriter().(*writer)
	defer w.Close()
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Incarnation: 1, AssignmentEpoch: 1})
	locals, engines := b.Store(indexer.Device, 0, 0, indexer.Parent{}, 1)
	locals[0], engines[0] = 1, 1
	if err := errors.Join(w.Write(b.Frame()), w.Flush(t.Context())); err != nil {
		t.Fatal(err)
	}
	release := holdLane(t, x, 0)
	ctx, cancel := context.WithCancel(t.Context())
	abandoned, counted := make([]uint64, 1), make([]uint64, 1)
	err = x.PartitionBlocks(endsWhileWaiting{ctx, cancel}, abandoned)
	release()
	if !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v, want a cancellation", err)
	}
	if err := x.PartitionBlocks(t.Context(), counted); err != nil || counted[0] != 1 || abandoned[0] != 0 {
		t.Errorf("counted %d blocks (%v) and %d after the cancellation, want 1 and 0", counted[0], err, abandoned[0])
	}
}

// Stalled is exported as a counter, so it must not fall when a session's writer closes.
func TestStallsOutliveTheirWriter(t *testing.T) {
	x, err := Open(Config{Lanes: 1, RingWords: 64})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w, release := x.NewWriter(), holdLane(t, x, 0)
	var writing sync.WaitGroup
	writing.Go(func() {
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Incarnation: 1, AssignmentEpoch: 1})
		b.Clear(indexer.AllTiers)
		for range 64 {
			if err := w.Write(b.Frame()); err != nil {
				t.Error(err)
			}
		}
	})
	for x.threads[0].stalled.Load() == 0 && !t.Failed() {
		runtime.Gosched()
	}
	release()
	writing.Wait()
	before := x.Stats().Lanes[0].Stalled
	w.Close()
	if after := x.Stats().Lanes[0].Stalled; before == 0 || after != before {
		t.Errorf("%d stalls before the writer closed, %d after", before, after)
	}
}
