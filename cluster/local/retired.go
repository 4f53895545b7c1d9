package local

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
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
			n.log.Warn("a slot starts over: no complete replica of its blocks is left", "instance", src.Worker, "rank", r.Rank, "slot", slot, "incarnation", incarnation)
			lost := catalog.Retired{Group: group, Slot: slot, Incarnation: incarnation}
			_, err := n.propose(ctx, state.Command{Assign: &state.Assign{Source: src.ID, Node: n.cfg.Name, Over: a.AssignmentEpoch, Lost: lost}})
			return err
		}
	}
	return nil // the incarnation has ended, or its stream has moved to another node
}

// purgeTimeout limits one attempt to purge a retired slot.
const purgeTimeout = 30 * time.Second

// purges is the set of slots that the index has purged but whose Purged command is unconfirmed. They must
// not be purged again, because the slot ID may already belong to a new incarnation.
type purges struct {
	sync.Mutex
	slots map[catalog.Retired]bool
}

func (p *purges) has(r catalog.Retired) bool {
	p.Lock()
	defer p.Unlock()
	return p.slots[r]
}

func (p *purges) set(r catalog.Retired, purged bool) {
	p.Lock()
	defer p.Unlock()
	if purged {
		p.slots[r] = true
	} else {
		delete(p.slots, r)
	}
}

// purgeSlot drops a retired slot's remaining blocks from the index and proposes Purged. A retry after a
// failed proposal does not purge again: the proposal may have committed, and the slot ID may have been
// reused. Calls for the same slot must not overlap.
func (n *Node) purgeSlot(ctx context.Context, r catalog.Retired) error {
	pctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	if !n.purged.has(r) {
		if err := n.endSlot(pctx, r); err != nil {
			return fmt.Errorf("purge slot %d of group %d: %w", r.Slot, r.Group, err)
		}
		n.purged.set(r, true)
	}
	_, err := n.propose(pctx, state.Command{Purged: &state.Purged{Member: n.cfg.Name, Boot: n.cfg.Boot, Slot: r}})
	if err == nil {
		n.purged.set(r, false)
	}
	return err
}

// endSlot drops a slot's blocks from the index. In a cluster it does so through the owner, which then
// rejects the incarnation's frames. A former ingest node that has not seen the retirement may still send some.
func (n *Node) endSlot(ctx context.Context, r catalog.Retired) error {
	if n.deps.Spread == nil {
		return n.deps.Index.Purge(ctx, indexer.GroupID(r.Group), indexer.Slot(r.Slot))
	}
	done := make(chan error, 1)
	n.deps.Spread.Owner.Retire(r, func(err error) { done <- err })
	select {
	case err := <-done:
		if _, live := n.View().Catalog.GroupByID(r.Group); !live && n.deps.Spread.ForgetGroup != nil {
			n.deps.Spread.ForgetGroup(indexer.GroupID(r.Group))
		}
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
