package translate

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// Two engine hashes share the first position, and a run is stored below one of them. After a failover, the
// run's checkpoint must still depend on its true parent.
func TestCheckpointBelowSharedPosition(t *testing.T) {
	const root, alias, sibling, child = 11, 12, 13, 14
	for _, roots := range [][]uint64{{root, alias}, {alias, root}} {
		for _, c := range []struct{ inWindow, evicted uint64 }{{root, 0}, {alias, 0}, {root, alias}, {alias, root}} {
			t.Run(fmt.Sprint(roots, c), func(t *testing.T) {
				open := func() indexer.Index {
					x := reference.New(reference.Config{})
					t.Cleanup(func() { x.Close() })
					return x
				}
				batch := func(tr *Translator, x indexer.Index, seq uint64, events func()) {
					w := x.NewWriter()
					defer w.Close()
					tr.Begin(seq)
					tr.SetHybrid(false)
					tr.AddGroup(Group{ID: 1, Window: 2})
					events()
					if err := errors.Join(tr.End(w.Write), w.Flush(t.Context())); err != nil {
						t.Fatal(err)
					}
				}
				cfg := Config{PersistCounts: true, TrustDevice: true, Partition: func(uint64) indexer.PartitionID { return 0 }}
				old, before, after := New(cfg), open(), open()
				batch(old, before, 1, func() {
					for _, h := range roots {
						old.Store(Store{Engines: []uint64{h}, Content: blockhash.Content{Locals: []uint64{1}}})
					}
					for _, h := range []uint64{sibling, child} {
						old.Store(Store{HasParent: true, Parent: root, Engines: []uint64{h}, Content: blockhash.Content{Locals: []uint64{h}}})
					}
					old.StoreGroup(1, indexer.Device, []uint64{c.inWindow, child}, CountAlways)
				})
				parts := moveSlot(t, before, after, 1)
				batch(old, after, 2, func() { old.Remove(indexer.Device, []uint64{c.evicted}) })
				parts[0].Extents = nil
				if err := after.Dump(t.Context(), 0, 0, 0, func(s indexer.Extent) error {
					s.Locals, s.Engines = slices.Clone(s.Locals), slices.Clone(s.Engines)
					parts[0].Extents = append(parts[0].Extents, s)
					return nil
				}); err != nil {
					t.Fatal(err)
				}
				heir := New(cfg)
				if _, _, err := heir.Inherit(parts); err != nil {
					t.Fatal(err)
				}
				batch(heir, after, 3, func() {})
				reader := after.NewReader()
				defer reader.Close()
				states := reader.Explain(indexer.Query{Anchor: indexer.HybridAnchor, Locals: []uint64{1, child}}, 0, nil)
				if got, want := states[1].Tiers.Has(indexer.DeviceCheckpoint), c.inWindow == root; got != want {
					t.Errorf("checkpoint at the child: %t, want %t", got, want)
				}
			})
		}
	}
}

// A dump names the alias as the child's parent, and no path tag selects the true one. The window holds only the
// alias and the child, so the engine cannot resume at the child.
func TestUnconfirmedParentGivesNoCheckpoint(t *testing.T) {
	const root, alias, parent, sibling, child = 11, 12, 13, 14, 15
	local := map[uint64]uint64{root: 1, alias: 2, parent: 2, sibling: 3, child: 4}
	store := func(tr *Translator, below uint64, hashes ...uint64) {
		s := Store{HasParent: below != 0, Parent: below, Engines: hashes}
		for _, h := range hashes {
			s.Content.Locals = append(s.Content.Locals, local[h])
		}
		tr.Store(s)
	}
	for name, c := range map[string]struct{ run, evicted, restored []uint64 }{
		"loose child":        {run: []uint64{parent, child}, evicted: []uint64{parent}},
		"loose alias":        {run: []uint64{parent, sibling}, evicted: []uint64{root}, restored: []uint64{root}},
		"alias that returns": {run: []uint64{parent, sibling}, evicted: []uint64{alias, parent}, restored: []uint64{root, alias}},
	} {
		t.Run(name, func(t *testing.T) {
			x, err := tree.Open(tree.Config{Lanes: 1})
			if err != nil {
				t.Fatal(err)
			}
			defer x.Close()
			w := x.NewWriter()
			defer w.Close()
			cfg := Config{PersistCounts: true, Partition: func(uint64) indexer.PartitionID { return 0 }}
			groups := []Group{{ID: 1, Window: 2}}
			old := New(cfg)
			beginHybrid(old, 1, false, groups)
			store(old, 0, root, alias)
			store(old, root, c.run...)
			store(old, parent, child)
			old.Remove(indexer.Device, c.evicted)
			if err := errors.Join(old.End(w.Write), w.Flush(t.Context())); err != nil {
				t.Fatal(err)
			}
			dump := Inherited{Cursor: 1}
			if err := x.Dump(t.Context(), 0, 0, 0, func(s indexer.Extent) error {
				s.Locals = slices.Clone(s.Locals)
				s.Engines = slices.Clone(s.Engines)
				dump.Extents = append(dump.Extents, s)
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			heir := New(cfg)
			if _, _, err := heir.Inherit([]Inherited{dump}); err != nil {
				t.Fatal(err)
			}
			for who, tr := range map[string]*Translator{"predecessor": old, "heir": heir} {
				beginHybrid(tr, 2, false, groups)
				store(tr, 0, c.restored...)
				tr.StoreGroup(1, indexer.Device, []uint64{alias, child}, CountAlways)
				endBatch(t, tr)
				if got := tr.tiersOf(child); got != indexer.Device.Mask() {
					t.Errorf("the %s gives the child the tiers %04b", who, got)
				}
			}
		})
	}
}

// One batch empties a tier and stores the chain again. A checkpoint must not keep the last block's old name
// live meanwhile. That name would follow dead names, so an heir would find it loose and could not use it as a
// parent.
func TestCheckpointKeepsNoNameAlive(t *testing.T) {
	chain := []uint64{11, 12, 13}
	for name, empty := range map[string]func(*Translator, indexer.Tier){
		"remove": func(tr *Translator, tier indexer.Tier) { tr.Remove(tier, chain) },
		"clear":  func(tr *Translator, tier indexer.Tier) { tr.Clear(tier) },
	} {
		for _, tier := range []indexer.Tier{indexer.Device, indexer.Host} {
			t.Run(fmt.Sprint(name, tier), func(t *testing.T) {
				before, after := reference.New(reference.Config{}), reference.New(reference.Config{})
				defer before.Close()
				defer after.Close()
				w := before.NewWriter()
				defer w.Close()
				cfg := Config{PersistCounts: true, TrustDevice: true, Partition: func(uint64) indexer.PartitionID { return 0 }}
				tr := New(cfg)
				for seq := range uint64(2) {
					tr.Begin(seq + 1)
					tr.SetHybrid(false)
					tr.AddGroup(Group{ID: 1, Window: 1})
					empty(tr, tier)
					tr.Store(Store{Tier: tier, Engines: chain, Content: blockhash.Content{Locals: chain}})
					tr.StoreGroup(1, tier, chain[2:], CountNever)
					if err := errors.Join(tr.End(w.Write), w.Flush(t.Context())); err != nil {
						t.Fatal(err)
					}
				}
				if got, want := tr.tiersOf(chain[2]), tier.Mask()|checkpointOf[tier].Mask(); got != want {
					t.Errorf("the last block has tiers %b, want %b", got, want)
				}
				if _, loose, err := New(cfg).Inherit(moveSlot(t, before, after, 2)); loose != 0 || err != nil {
					t.Errorf("%d loose blocks, error %v", loose, err)
				}
			})
		}
	}
}
