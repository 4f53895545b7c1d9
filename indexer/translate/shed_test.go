package translate

import (
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// Shed drops exactly its share, only leaves, and none that was used after a block that stays. An heir does the same.
// Without the order of use, all its inherited blocks are equally old.
func TestShedDropsLeastRecentlyUsedLeaves(t *testing.T) {
	type block struct {
		hash, used uint64
		parent     *block
		children   int
		partition  indexer.PartitionID
	}
	for seed := range uint64(40) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		cfg := Config{Partition: func(first uint64) indexer.PartitionID { return indexer.PartitionID(first % 2) }}
		index, tr := reference.New(reference.Config{}), New(cfg)
		w := index.NewWriter()
		var held []*block
		store := func(now uint64) {
			s, at := Store{Tier: indexer.Tier(rnd.IntN(2))}, (*block)(nil)
			partition := indexer.PartitionID(now % 2)
			if len(held) > 0 && rnd.IntN(10) > 0 {
				at = held[len(held)-1-rnd.IntN(2)*rnd.IntN(len(held))]
				if at.children == minForks-1 { // a shared prefix would go last
					return
				}
				at.children++
				s.HasParent, s.Parent, partition = true, at.hash, at.partition
			}
			for i := range 1 + rnd.Uint64N(1+seed) {
				at = &block{hash: i<<32 | now, parent: at, partition: partition}
				held, s.Engines = append(held, at), append(s.Engines, at.hash)
			}
			for ; at != nil; at = at.parent {
				at.used = now
			}
			s.Content.Locals = s.Engines
			if out := tr.Store(s); out.Stored != len(s.Engines) {
				t.Fatalf("seed %d: %+v", seed, out)
			}
		}
		shed := func() {
			share, spared := rnd.Float64()*rnd.Float64(), indexer.PartitionID(rnd.IntN(4))
			out := tr.Shed(share, func(p indexer.PartitionID) bool { return p != spared })
			gone := func(b *block) bool { return b != nil && tr.Lookup(b.hash) != HashHeld }
			kept, dropped, oldestKept, newestDropped := 0, 0, uint64(math.MaxUint64), uint64(0)
			for _, b := range held {
				switch {
				case gone(b.parent) && !gone(b), gone(b) && b.partition == spared:
					t.Fatalf("seed %d: block %x lost its parent, or was dropped from a spared partition", seed, b.hash)
				case gone(b):
					dropped, newestDropped = dropped+1, max(newestDropped, b.used)
				case b.partition != spared:
					kept, oldestKept = kept+1, min(oldestKept, b.used)
				}
			}
			if want := int(math.Ceil(share * float64(kept+dropped))); dropped != want || out.Shed != want || newestDropped > oldestKept {
				t.Fatalf("seed %d: dropped %d, counted %d, want %d; dropped up to time %d, kept from %d", seed, dropped, out.Shed, want, newestDropped, oldestKept)
			}
			held = slices.DeleteFunc(held, gone)
		}
		failOver := func(now uint64) {
			parts := []Inherited{{Partition: 0, Cursor: now}, {Partition: 1, Cursor: now}}
			if err := w.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
			for i := range parts {
				if err := index.Dump(t.Context(), 0, parts[i].Partition, 0, func(st indexer.Extent) error {
					st.Locals, st.Engines = slices.Clone(st.Locals), slices.Clone(st.Engines)
					parts[i].Extents = append(parts[i].Extents, st)
					return nil
				}); err != nil {
					t.Fatal(err)
				}
			}
			order := tr.OrderOfUse()
			tr = New(cfg)
			if n, loose, err := tr.Inherit(parts); n != len(held) || loose != 0 || err != nil {
				t.Fatalf("seed %d: inherited %d of %d blocks, %d loose: %v", seed, n, len(held), loose, err)
			}
			if seed%2 == 0 {
				tr.InheritOrderOfUse(order)
				return
			}
			for _, b := range held {
				b.used = 0
			}
		}
		for now := uint64(1); now <= 300; now++ {
			tr.Begin(now)
			store(now)
			if rnd.IntN(10) == 0 {
				shed()
			}
			if err := tr.End(w.Write); err != nil {
				t.Fatal(err)
			}
			if now%20 == 0 {
				tr.Economize()
				if err := tr.audit(); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
			if now%150 == 0 {
				failOver(now)
			}
		}
		index.Close()
	}
}

func TestSharedPrefixesGoLast(t *testing.T) {
	tr := New(splitConfig)
	tr.Begin(1)
	var newest uint64
	store := func(parent uint64, blocks int) (last uint64) {
		s := Store{HasParent: parent != 0, Parent: parent}
		for range blocks {
			newest++
			s.Engines = append(s.Engines, newest)
		}
		s.Content.Locals = s.Engines
		tr.Store(s)
		return newest
	}
	shared, tooLong, single := store(0, 100), store(0, 400), store(0, 100)
	for range minForks + 1 {
		store(shared, 10)
		store(tooLong, 10)
	}
	for range 100 {
		store(0, 100)
		tr.Shed(1-1000/float64(tr.Stats().Mapped), nil)
	}
	for h, want := range map[uint64]HashState{1: HashHeld, shared: HashHeld, newest: HashHeld, tooLong: HashUnknown, single: HashUnknown, single + 1: HashUnknown} {
		if got := tr.Lookup(h); got != want {
			t.Errorf("hash %d has state %d, want %d", h, got, want)
		}
	}
	tr.Remove(indexer.Device, []uint64{single, newest})
	if s := tr.Stats(); s.Mapped+s.Lacking != newest-2 {
		t.Errorf("%d blocks are mapped and %d lacking, but the engine holds %d", s.Mapped, s.Lacking, newest-2)
	}
	tr.Shed(1, nil)
	if n := tr.Stats().Mapped; n > 0 {
		t.Errorf("%d blocks cannot be dropped", n)
	}
}

func TestNamedUseKeepsItsRun(t *testing.T) {
	tr := New(Config{Partition: func(first uint64) indexer.PartitionID { return indexer.PartitionID(first % 2) }})
	defer tr.Close()
	tr.Begin(1)
	for h := uint64(1); h <= 4; h++ { // runs 0 and 1 of two partitions
		s := Store{Engines: []uint64{h, h + 10}}
		s.Content.Locals = s.Engines
		tr.Store(s)
	}
	tr.NoteNamedUse(indexer.NameOf(0, 0, 1))
	tr.Shed(0.75, nil)
	for h := uint64(1); h <= 4; h++ {
		if held := tr.Lookup(h) == HashHeld; held != (h == 2) {
			t.Errorf("block %d is held: %t", h, held)
		}
	}
}

func TestNamedUseFindsEveryLiveRun(t *testing.T) {
	const partitions, hashes = 8, 600
	// The high partitions are rare, and the last is never used.
	tr := New(Config{Partition: func(first uint64) indexer.PartitionID {
		return indexer.PartitionID(bits.TrailingZeros64(first) % (partitions - 1))
	}})
	defer tr.Close()
	random := rand.New(rand.NewPCG(1, 2))
	for seq := range uint64(2000) { // removals make later stores reuse run numbers
		tr.Begin(seq + 1)
		if h := []uint64{1 + random.Uint64N(hashes)}; tr.Lookup(h[0]) == HashHeld {
			tr.Remove(indexer.Device, h)
		} else {
			s := Store{Engines: h}
			s.Content.Locals = h
			tr.Store(s)
		}
		if err := tr.End(func(indexer.Frame) error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	live := map[indexer.Name]*runRecord{}
	tr.runs.each(func(_ uint32, rec *runRecord) { live[tr.firstName(rec)] = rec })
	for p := range indexer.PartitionID(partitions) {
		for run := range indexer.Run(hashes) {
			name, before := indexer.NameOf(p, run, 0), tr.runs.uses
			tr.NoteNamedUse(name)
			if rec := live[name]; rec != nil && rec.used != before+1 || rec == nil && tr.runs.uses != before {
				t.Errorf("run %d of partition %d is %+v after %d uses", run, p, rec, tr.runs.uses)
			}
		}
	}
}
