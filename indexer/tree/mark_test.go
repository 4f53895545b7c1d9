package tree

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// holdLane pauses a lane until release is called.
func holdLane(t *testing.T, x *Index, lane int) (release func()) {
	t.Helper()
	held, let, done := make(chan struct{}), make(chan struct{}), make(chan error)
	go func() {
		done <- x.do(context.Background(), lane, func(*Lane) {
			close(held)
			<-let
		})
	}()
	<-held
	return func() {
		t.Helper()
		close(let)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
}

// A mark is passed only when its own frames are applied, not when the same number of frames is applied in
// other lanes.
func TestMark(t *testing.T) {
	x, err := Open(Config{Lanes: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w := x.NewWriter().(*writer)
	defer w.Close()
	var parts [2]indexer.PartitionID // one in each lane
	for laneOf(0, parts[0], 0, 2) != 0 {
		parts[0]++
	}
	for laneOf(0, parts[1], 0, 2) != 1 {
		parts[1]++
	}
	var b indexer.FrameBuilder
	write := func(lane int, run indexer.Run) {
		t.Helper()
		b.Reset(indexer.Header{Partition: parts[lane], Incarnation: 1, AssignmentEpoch: 1})
		locals, engines := b.Store(indexer.Device, run, 0, indexer.Parent{}, 1)
		locals[0], engines[0] = uint64(run)+1, 1
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	release := holdLane(t, x, 0)
	write(0, 0)
	mark := w.AppendMark(nil)
	for run := range indexer.Run(3) {
		write(1, run)
	}
	for w.rings[1].applied.Load() < 3 {
		runtime.Gosched()
	}
	if applied := w.Applied(); applied < 1 || w.Passed(mark) {
		t.Errorf("%d frames of the other lane are applied; passed: %v", applied, w.Passed(mark))
	}
	release()
	if err := w.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !w.Passed(mark) || !w.Passed(w.AppendMark(nil)) {
		t.Error("not passed although everything is applied")
	}
}

func TestCoalescedFramesAreAppliedWhenAnyoneWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x, err := Open(Config{Lanes: 1})
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		w, began := x.NewWriter().(*writer), time.Now()
		defer w.Close()
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Incarnation: 1, AssignmentEpoch: 1})
		b.Clear(indexer.AllTiers)
		for i, wait := range []func(){w.Coalesce(), func() { _ = w.Flush(t.Context()) }, func() { w.Passed(w.AppendMark(nil)) }} {
			synctest.Wait()
			if err := w.Write(b.Frame()); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			before := w.Applied()
			wait()
			if synctest.Wait(); before != uint64(i) || w.Applied() != before+1 || time.Since(began) > 0 {
				t.Errorf("way %d: %d frames were applied before, and %d after %v", i, before, w.Applied(), time.Since(began))
			}
		}
	})
}
