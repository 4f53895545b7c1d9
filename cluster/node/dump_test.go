package node

import (
	"errors"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// storePrompts stores prompts of ten blocks, in several partitions, and records the engine hash of each local hash.
func (r *engineRig) storePrompts(first uint32, engineOf map[uint64]uint64) {
	for prompt := first; prompt < first+20; prompt++ {
		r.send(blocks("GPU", 1, 10, func(ev *encode.Event) {
			for i := range ev.Hashes {
				ev.Hashes[i] += uint64(prompt) << 32
				ev.Tokens[16*i] = prompt
			}
			for i, local := range blockhash.AppendTokens(nil, ev.Tokens, 16, blockhash.Seed) {
				engineOf[local] = ev.Hashes[i]
			}
		}))
	}
}

func (r *engineRig) dump(visit func(indexer.Extent)) {
	w, _ := r.node.View().Catalog.Worker("w")
	rank, b := w.Ranks[0], &backend{node: r.node}
	err := b.DumpSlot(r.t.Context(), indexer.GroupID(w.Group.ID), indexer.Slot(rank.Slot), rank.Incarnation, func(x indexer.Extent) error {
		visit(x)
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// The engine hashes come from the translator, and the rest from the index. Both must show the same moment.
func TestStandaloneDumpIgnoresLaterBlocksWithTheSameNames(t *testing.T) {
	runEngineRig(t, func(r *engineRig) {
		engineOf, dumped := map[uint64]uint64{}, 0
		r.storePrompts(1000, engineOf)
		r.dump(func(x indexer.Extent) {
			if dumped == 0 {
				r.send(clearAll)
				r.storePrompts(2000, map[uint64]uint64{})
			}
			for i, local := range x.Locals {
				dumped++
				if x.Engines[i] != engineOf[local] {
					r.t.Errorf("block %#x has the engine hash %#x, want %#x", local, x.Engines[i], engineOf[local])
				}
			}
		})
		if dumped != len(engineOf) {
			r.t.Errorf("dumped %d blocks, want %d", dumped, len(engineOf))
		}
	})
}

func TestStandaloneDumpNamesTheParentsBehindHoles(t *testing.T) {
	runEngineRig(t, func(r *engineRig) {
		r.send(blocks("GPU", 1, 14))
		r.send(evict("GPU", 2, 2), evict("GPU", 9, 12))
		var got [][2]uint64
		r.dump(func(x indexer.Extent) { got = append(got, [2]uint64{x.Parent.Engine, x.Engines[0]}) })
		// The translator frees four hashes at a time, and 9 to 12 are such a unit.
		if want := [][2]uint64{{0, 1}, {2, 3}, {12, 13}}; !slices.Equal(got, want) {
			r.t.Errorf("parents and first blocks %d, want %d", got, want)
		}
	})
}

func TestOnlyAMemberStoresEngineHashesInItsIndex(t *testing.T) {
	const held = 4096
	contentBytes := func(c Config) uint64 {
		c.Index = IndexConfig{Lanes: 1, NUMANode: -1}
		x, err := newIndex(c, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		w := x.NewWriter()
		defer w.Close()
		tr := translate.New(translate.Config{Partition: func(uint64) indexer.PartitionID { return 0 }})
		defer tr.Close()
		hashes := make([]uint64, held)
		for i := range hashes {
			hashes[i] = uint64(i + 1)
		}
		tr.Begin(1)
		tr.Store(translate.Store{Engines: hashes, Content: blockhash.Content{Locals: hashes}})
		if err := errors.Join(tr.End(w.Write), w.Flush(t.Context())); err != nil {
			t.Fatal(err)
		}
		return x.Stats().Bytes["content"]
	}
	if alone, member := contentBytes(Config{}), contentBytes(Config{Cluster: new(ClusterConfig)}); alone != 8*held || member != 16*held {
		t.Errorf("%d blocks take %d B on a standalone node and %d B on a member", held, alone, member)
	}
}
