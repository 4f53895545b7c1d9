package translate

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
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
				parts[0].Stretches = nil
				if err := after.Dump(t.Context(), 0, 0, 0, func(s indexer.Stretch) error {
					s.Locals, s.Engines = slices.Clone(s.Locals), slices.Clone(s.Engines)
					parts[0].Stretches = append(parts[0].Stretches, s)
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
