package tree

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// A node of a striped partition holds every slot, or every n-th.
func TestOnePrefixUsesAllLanes(t *testing.T) {
	const lanes, slots = 4, 64
	for _, step := range []indexer.Slot{1, 4, 8} {
		x, err := Open(Config{Lanes: lanes})
		if err != nil {
			t.Fatal(err)
		}
		w, prefix := x.NewWriter(), []uint64{1, 2, 3}
		for s := range indexer.Slot(slots) {
			var b indexer.FrameBuilder
			b.Reset(indexer.Header{Group: 1, Partition: 7, Slot: s * step})
			locals, engines := b.Store(indexer.Device, 0, 0, indexer.Parent{}, len(prefix))
			copy(locals, prefix)
			copy(engines, prefix)
			if err := w.Write(b.Frame()); err != nil {
				t.Fatal(err)
			}
		}
		w.Close()
		stats := x.Stats()
		for i, l := range stats.Lanes {
			if l.Frames > slots/lanes*9/8 {
				t.Errorf("step %d: lane %d applied %d of %d frames", step, i, l.Frames, slots)
			}
		}
		if stats.Distinct != lanes*uint64(len(prefix)) {
			t.Errorf("step %d: %d distinct blocks, want the prefix once in each lane", step, stats.Distinct)
		}
		var scores reference.Scores
		r := x.NewReader()
		reference.Match(r, indexer.Query{Group: 1, Partition: 7, Locals: prefix}, &scores)
		r.Close()
		if len(scores.Rows) != slots {
			t.Errorf("step %d: %d rows, want %d", step, len(scores.Rows), slots)
		}
		if err := x.Purge(t.Context(), 1, 0); err != nil {
			t.Fatal(err)
		}
		sizes, err := x.ReplicaBlocks(t.Context())
		if err != nil || len(sizes) != slots-1 || slices.ContainsFunc(sizes, func(s indexer.ReplicaSize) bool { return s.Blocks != 3 || s.Slot == 0 || s.Partition != 7 }) {
			t.Errorf("step %d: sizes %v, %v", step, sizes, err)
		}
		if err := x.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
