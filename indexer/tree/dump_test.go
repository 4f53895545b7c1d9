package tree

import (
	"reflect"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestDumpInStepsIgnoresLaterFrames(t *testing.T) {
	early := 0
	for seed := range uint64(20) {
		d := newDriver(t, seed, 5, 12, 3, true)
		for range 200 {
			d.step()
		}
		for s := range indexer.Slot(5) {
			want, dump := d.l.Dump(0, 0, s), d.l.beginDump(0, 0, s)
			if dump == nil {
				continue
			}
			for done := false; !done; done = d.l.advanceDump(dump, pieceWork) {
				for range 10 {
					d.step()
				}
			}
			got := dump.result()
			early += len(dump.early)
			for i := range min(len(got), len(want)) {
				if got[i].Path.Equal(want[i].Path) {
					got[i].Path = want[i].Path
				}
			}
			if !reflect.DeepEqual(got, want) || len(dump.tree.dumps) > 0 {
				t.Fatalf("seed %d, slot %d: got %+v, want %+v", seed, s, got, want)
			}
		}
	}
	if early == 0 {
		t.Error("no frame changed a run before its turn")
	}
}

func TestLargeDumpYieldsItsLane(t *testing.T) {
	x, err := Open(Config{Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	const runs, length = 256, 4096
	w := x.NewWriter()
	var b indexer.FrameBuilder
	for run := range runs {
		b.Reset(indexer.Header{})
		locals, engines := b.Store(indexer.Device, indexer.Run(run), 0, indexer.Parent{}, length)
		for i := range locals {
			locals[i], engines[i] = uint64(run*length+i), uint64(i)
		}
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	w.Close()
	before, blocks := x.threads[0].steps.Load(), 0
	err = x.Dump(t.Context(), 0, 0, 0, func(s indexer.Extent) error { blocks += len(s.Locals); return nil })
	if steps := x.threads[0].steps.Load() - before; err != nil || blocks != runs*length || steps < 15 {
		t.Errorf("%d blocks in %d steps: %v", blocks, steps, err)
	}
}
