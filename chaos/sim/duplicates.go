package sim

import (
	"context"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// spare is a physical copy of a block beyond the first. The model does not see spares. If a node loses
// a copy count, removing a spare deletes a block that the model still has.
type spare struct {
	hash uint64
	tier indexer.Tier
}

// maxSpares is how many spares an engine keeps before it evicts the oldest.
const maxSpares = 8

// countsCopies reports whether a repeated store creates another copy, which needs its own removal.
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
	for _, c := range e.published.Claims(e.id) {
		if c.Tiers>>tier&1 != 0 && slices.Contains(p.engines[from:to], c.Engine) {
			e.spares = append(e.spares, spare{c.Engine, tier})
		}
	}
}

// removeSpares removes the spares of the given blocks. It must precede the removal of their last copies.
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

// countRecords returns how many copy-count records a node holds for a slot.
func (w *world) countRecords(v *state.View, n *node, l incarnation) (records uint64, err error) {
	for p := uint32(0); p < w.cfg.Partitions && err == nil; p++ {
		if !v.Owned(p, n.name).Has(l.stripe) {
			continue // records there are leftovers
		}
		err = n.index.Load().Dump(context.Background(), indexer.GroupID(l.group), indexer.PartitionID(p), indexer.Slot(l.slot), func(s indexer.Extent) error {
			if s.Anchor == indexer.LedgerAnchor {
				records += uint64(len(s.Engines))
			}
			return nil
		})
	}
	return records, err
}
