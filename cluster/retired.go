package cluster

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// owe purges the retired slots that this node's ingest did not write. Ingest reports its own once
// their last frame is applied. The caller holds n.following.
func (n *Node) owe(v *state.View) {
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

// Renew has the source of a slot begin again under a new tenure, so that the slot gets a
// new life and is filled from the engine: a part of what it held is nowhere any more. The
// takeover that comes with the tenure finds that out, also for a life that has been taken
// over before. Ingest may be about to begin a new life for reasons of its own: the log
// lets only one of the two happen, or each would undo what the other began.
func (n *Node) Renew(ctx context.Context, group, slot uint32, life uint64) error {
	// With an outdated shard map, this node would take the stream back from its successor.
	if s := n.deps.Spread; s != nil && s.Sync != nil {
		if err := s.Sync(ctx); err != nil {
			return err
		}
	}
	v := n.View()
	for _, src := range v.Catalog.Sources() {
		a := v.Assignments[src.ID]
		if src.Group.ID != group || a.Node != n.cfg.Name {
			continue
		}
		for _, r := range src.Ranks {
			if r.Slot == slot && r.Life == life {
				n.log.Warn("a slot starts over: no complete copy of all it held is left", "instance", src.Instance, "rank", r.Rank, "slot", slot, "life", life)
				_, err := n.propose(ctx, state.Command{Assign: &state.Assign{Source: src.ID, Node: n.cfg.Name, Over: a.Tenure,
					Lost: catalog.Retired{Group: group, Slot: slot, Life: life}}})
				return err
			}
		}
	}
	return nil // a new life has begun already
}
