package local

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// purgeRetired starts purging the retired slots that this node's ingest did not write. Ingest reports its
// own once their last frame is applied. The caller holds n.following.
func (n *Node) purgeRetired(v *state.View) {
	purging := map[catalog.Retired]bool{}
	for _, r := range v.ToPurge[n.cfg.Name] {
		if n.ingest.Reports(r) {
			continue
		}
		if purging[r] = true; !n.purging[r] {
			n.retry("purge a retired slot", func(ctx context.Context) error { return n.purgeSlot(ctx, r) })
		}
	}
	n.purging = purging
}

// Renew starts a slot over after some of its data has been lost on all owners. It reassigns the slot's
// stream to this node under a new epoch. The resulting failover detects the loss, even for an incarnation
// that was adopted before, so the slot gets a new incarnation and is rebuilt from the engine.
//
// Ingest may be starting a new incarnation at the same time. The state machine accepts only one of the
// two commands, because otherwise each would undo the other.
func (n *Node) Renew(ctx context.Context, group, slot uint32, incarnation uint64) error {
	// With an outdated shard map, this node would take the stream back from its successor.
	if s := n.deps.Spread; s != nil && s.Sync != nil {
		if err := s.Sync(ctx); err != nil {
			return err
		}
	}
	v := n.View()
	src, _ := v.Catalog.SlotSource(group, slot)
	a := v.Assignment(src.ID)
	for _, r := range src.Ranks {
		if a.Node == n.cfg.Name && r.Slot == slot && r.Incarnation == incarnation {
			n.log.Warn("a slot starts over: no complete replica of its blocks is left", "instance", src.Worker, "rank", r.Rank, "slot", slot, "life", incarnation)
			lost := catalog.Retired{Group: group, Slot: slot, Incarnation: incarnation}
			_, err := n.propose(ctx, state.Command{Assign: &state.Assign{Source: src.ID, Node: n.cfg.Name, Over: a.AssignmentEpoch, Lost: lost}})
			return err
		}
	}
	return nil // the incarnation has ended, or its stream has moved to another node
}
