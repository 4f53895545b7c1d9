package tree

import (
	"cmp"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

func TestUsesNameEachBestSlotsOwnHash(t *testing.T) {
	checkUses(t, Config{Lanes: 2}, 104, 204, 304)
}

func TestUsesHaveNamesInPlaceOfOmittedHashes(t *testing.T) {
	name := uint64(indexer.NameOf(0, 20, 3))
	checkUses(t, Config{Lanes: 2, OmitEngines: true}, name, name, name)
}

// checkUses samples a query whose best slots are 1 to 3. It ends at position 3 of their runs 20.
func checkUses(t *testing.T, cfg Config, engines ...uint64) {
	x, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w, r := x.NewWriter(), x.NewReader()
	defer r.Close()
	store := func(slot indexer.Slot, tier indexer.Tier, path ...uint64) {
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Slot: slot, Sequence: 1})
		locals, engines := b.Store(tier, 20, 0, indexer.Parent{}, len(path))
		for i, local := range path {
			locals[i], engines[i] = local, 100*uint64(slot)+local
		}
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	store(0, indexer.Device, 1, 2, 9)
	store(1, indexer.Device, 1, 2, 3, 4, 5)
	store(2, indexer.Device, 1, 2, 3, 4)
	store(3, indexer.Host, 1, 2, 3, 4, 6)
	w.Close()

	x.uses.wanted.Store(true)
	for _, path := range [][]uint64{{8}, {1, 2, 3, 4, 7}, {1}} { // only the first that matches is sampled
		reference.Match(r, indexer.Query{Locals: path}, new(reference.Scores))
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	got, err := x.NextUses(ctx)
	slices.SortFunc(got, func(a, b indexer.Use) int { return cmp.Compare(a.Slot, b.Slot) })
	want := []indexer.Use{{Slot: 1, Engine: engines[0]}, {Slot: 2, Engine: engines[1]}, {Slot: 3, Engine: engines[2]}}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
