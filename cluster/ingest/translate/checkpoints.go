package translate

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// refreshCheckpoints recomputes the nodes that changed in this batch, and the nodes that depend on them.
func (t *Translator) refreshCheckpoints() {
	y := t.hybrid
	// Parents first, so that most nodes are computed once. The list grows during the loop.
	slices.SortStableFunc(y.dirty, func(a, b *node) int { return cmp.Compare(a.depth, b.depth) })
	for _, n := range y.dirty {
		t.ledger.touch(n.hash)
	}
	slices.Reverse(y.dirty)
	for len(y.dirty) > 0 {
		last := len(y.dirty) - 1
		n := y.dirty[last]
		y.dirty[last], y.dirty, n.dirty = nil, y.dirty[:last], false
		t.refresh(n)
		y.visited = append(y.visited, n)
	}
	// Depths can be outdated, so a streak may have changed twice. Emit only its final value, because an heir
	// must not write to a partition in which nothing changes.
	for _, n := range y.visited {
		t.setCheckpoints(n)
	}
	y.dirty, y.visited = reuse(y.dirty), reuse(y.visited)
	t.flushRanges()
}

// refresh recomputes the streaks of one node, and marks its children if they changed. It deletes a node that
// is no longer needed.
func (t *Translator) refresh(n *node) {
	y := t.hybrid
	if y.pathOnly && n.child == nil && !n.heldIn(indexer.Device) {
		t.setTier(n.hash, indexer.Device, false)
		t.pool.remove(n.hash)
	}
	if tiers := t.tiersOf(n.hash); !tiers.Has(indexer.Device) && !tiers.Has(indexer.Host) {
		if n.depth > 0 {
			t.noteUnmapped(n)
		}
		y.unlink(n)
		t.ledger.touch(n.hash)
	}
	changed := false
	for tier := range indexer.Tier(2) {
		for g := range y.groups {
			if s := y.nextState(n, g, tier); s != n.state(g, tier) {
				*n.edit(g, tier), changed = s, true
			}
		}
	}
	for c := n.child; changed && c != nil; c = c.next {
		y.mark(c)
	}
	if n.heldIn(indexer.Device) || n.heldIn(indexer.Host) {
		return
	}
	if !t.hashHasBatch(n.hash) {
		y.prunePieces(n)
	}
	if n.depth == 0 && n.child == nil {
		delete(y.nodes, n.hash)
	}
}

// nextState computes the streak of a node from that of its parent.
func (y *hybrid) nextState(n *node, g int, tier indexer.Tier) state {
	group, s := y.groups[g], state{count: n.state(g, tier).count}
	if n.depth == 0 {
		return s
	}
	above := state{streak: group.Window}
	if n.parent != nil {
		above = n.parent.state(g, tier)
	}
	atEnd := above.offset+1 >= group.Span // the group's next block ends here
	// A further full-attention group may hold a partial block, which does not end the streak.
	if s.count == 0 || !atEnd && group.Window == WholePrefix {
		if !atEnd && above.streak > 0 {
			s.offset, s.streak = above.offset+1, above.streak
		}
		return s
	}
	held := y.heldPieces(n, g, tier)
	if !atEnd || held < uint32(group.Split) {
		above.streak = 0
	}
	s.streak = above.streak
	if group.Window != WholePrefix {
		s.streak += min(held, group.Window-above.streak)
	}
	return s
}

func (t *Translator) tiersOf(h uint64) indexer.TierMask {
	if id := t.blocks.find(h); id != 0 {
		return t.blocks.tiers(id)
	}
	return 0
}

// setCheckpoints claims or drops the checkpoints of a node according to its streaks.
func (t *Translator) setCheckpoints(n *node) {
	y, tiers := t.hybrid, t.tiersOf(n.hash)
	for tier := range indexer.Tier(2) {
		complete := tiers.Has(tier) && len(y.groups) > 0
		for g, group := range y.groups {
			s := n.state(g, tier)
			complete = complete && s.count > 0 && s.streak == group.Window
		}
		if complete != tiers.Has(checkpointOf[tier]) && !(complete && y.inherited) {
			t.setTier(n.hash, checkpointOf[tier], complete)
		}
	}
}

// dropCheckpoint drops a checkpoint as soon as its block has left the tier. If that waited for the end of the
// batch, the checkpoint would keep the name live after dead names. A store in the same batch would then reuse
// that name, and an heir would find it loose.
func (t *Translator) dropCheckpoint(h uint64, tier indexer.Tier) {
	if tier <= indexer.Host && !t.tiersOf(h).Has(tier) {
		t.setTier(h, checkpointOf[tier], false)
	}
}

// setTier claims or drops one tier of a hash, if it is mapped. The caller must call flushRanges afterwards.
func (t *Translator) setTier(h uint64, tier indexer.Tier, held bool) {
	id := t.blocks.find(h)
	if id == 0 || t.blocks.tiers(id).Has(tier) == held {
		return
	}
	if held {
		t.addTier(id, tier)
		return
	}
	if t.blocks.tiers(id) == tier.Mask() {
		delete(t.loose, h)
		t.flushRanges() // an owner must receive pending claims while the name is live
	}
	t.dropTiers(id>>2, 1<<(id&3), tier.Mask(), true)
}
