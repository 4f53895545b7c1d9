package sim

import (
	"context"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// spare is a physical copy of a block beyond the first. The model does not see spares: if a
// node loses a count, the removal of a spare takes a block that the model still has.
type spare struct {
	hash uint64
	tier indexer.Tier
}

// maxSpares is how many spares an engine keeps before it evicts the oldest.
const maxSpares = 8

// countsCopies says that a repeated store is another copy, with a removal of its own.
func (e *engine) countsCopies() bool { return e.format == encode.VLLMArray }

// addSpares notes the copies that a store of blocks [from, to) will add.
func (e *engine) addSpares(p *prompt, from, to int, tier indexer.Tier) {
	if !e.countsCopies() {
		return
	}
	for len(e.spares) > maxSpares {
		e.removeSpare(e.spares[0])
		e.spares = e.spares[1:]
	}
	for _, c := range e.said.Claims(e.id) {
		if c.Tiers>>tier&1 != 0 && slices.Contains(p.engines[from:to], c.Engine) {
			e.spares = append(e.spares, spare{c.Engine, tier})
		}
	}
}

// removeSpares precedes the removal of the last copies of blocks.
func (e *engine) removeSpares(tier indexer.Tier, hashes []uint64) {
	e.spares = slices.DeleteFunc(e.spares, func(s spare) bool {
		gone := s.tier == tier && slices.Contains(hashes, s.hash)
		if gone {
			e.removeSpare(s)
		}
		return gone
	})
}

func (e *engine) removeSpare(s spare) {
	e.pending = append(e.pending, encode.Event{Kind: eventengine.Removed, Hashes: []uint64{s.hash}, Medium: e.format.Medium(s.tier), Group: -1})
}

// countRecords returns how many records of copy counts a node holds of a slot.
func (w *world) countRecords(v *state.View, n *node, l life) (records uint64, err error) {
	for p := uint32(0); p < w.cfg.Partitions && err == nil; p++ {
		if !v.Owned(p, n.name).Has(l.stripe) {
			continue // records there are leftovers
		}
		err = n.index.Load().Dump(context.Background(), indexer.GroupID(l.group), indexer.PartitionID(p), indexer.Slot(l.slot), func(s indexer.Stretch) error {
			if s.Anchor == indexer.LedgerAnchor {
				records += uint64(len(s.Engines))
			}
			return nil
		})
	}
	return records, err
}
