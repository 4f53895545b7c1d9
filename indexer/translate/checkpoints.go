package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// refreshCheckpoints recomputes the nodes that changed in this batch, and the nodes that depend on them.
func (t *Translator) refreshCheckpoints() {
	y := t.hybrid
	for _, h := range y.postponed {
		if n := y.node(h); n.id != 0 {
			y.mark(n)
		}
	}
	y.postponed = nil
	for _, h := range y.dirty {
		if t.ledger != nil && (y.placed > 0 || len(t.ledger.records[h]) > 0) {
			t.ledger.touch(h)
		}
	}
	slices.Reverse(y.dirty) // a stack, which grows during the loop
	for len(y.dirty)+len(y.lostChild) > 0 {
		for _, h := range y.lostChild {
			if n := y.node(h); n.id != 0 || t.pool.has(h) {
				y.mark(n)
			}
		}
		y.lostChild = y.lostChild[:0]
		if last := len(y.dirty) - 1; last >= 0 {
			n := y.node(y.dirty[last])
			y.dirty = y.dirty[:last]
			t.refreshPath(n)
		}
	}
	// A streak may have changed twice. Emit only its final value, because an heir must not write to a partition
	// in which nothing changes.
	for _, n := range y.visited {
		t.setCheckpoints(n)
	}
	t.flushRanges()
	t.recallHomes()
	for _, h := range y.unmapped {
		t.noteUnmapped(h)
	}
}

// endHybridBatch records the new counts of the refreshed nodes, and releases what the batch has used.
func (t *Translator) endHybridBatch() {
	y := t.hybrid
	if t.ledger != nil {
		t.storeFresh(t.newCellRecords(y.visited))
		t.ledger.dropped = reuse(t.ledger.dropped)
		t.ledger.recalled = nil
	}
	y.dirty = reuse(y.dirty)
	y.visited = reuse(y.visited)
	y.unmapped = reuse(y.unmapped)
	y.lostChild = reuse(y.lostChild)
	y.unplaced = shrunk(y.unplaced, &y.peakUnplaced)
	y.compactCells()
}

// refreshPath refreshes a queued node after the queued ancestors directly above it, so that most nodes are
// computed once.
func (t *Translator) refreshPath(n node) {
	y := t.hybrid
	first := len(y.visited)
	for ok := true; ok && y.unmark(n); n, ok = y.parent(n) {
		y.visited = append(y.visited, n)
		if n.id == 0 {
			break
		}
	}
	path := y.visited[first:]
	slices.Reverse(path)
	for i, n := range path {
		var next uint32
		if i+1 < len(path) {
			next = path[i+1].id
		}
		t.refresh(n, next)
	}
}

// refresh recomputes one node, and marks its children if it changed. It frees what the node no longer needs.
// next is the child that the caller refreshes anyway, or 0.
func (t *Translator) refresh(n node, next uint32) {
	y := t.hybrid
	if y.pathOnly && !y.heldIn(n, indexer.Device) && y.isLeaf(n) && !t.postpone(n) {
		t.setTier(n, indexer.Device, false)
		t.pool.remove(n.hash)
	}
	if n.id != 0 && y.tiers(n)&residentTiers == 0 {
		t.setCheckpoints(n) // drops them, which unmaps the block
		t.ledger.touch(n.hash)
		n.id = 0
	}
	changed := y.refreshStreaks(n)
	y.setList(n, y.cells.prune(y.list(n))&^queued)
	if changed {
		for child := range y.children(n) {
			if child.id != next {
				y.mark(child)
			}
		}
	}
	if y.placed == 0 || t.stateHasBatch(n.hash) {
		return
	}
	if !y.heldIn(n, indexer.Device) && !y.heldIn(n, indexer.Host) {
		y.prunePieces(n)
	}
}

// refreshStreaks computes the streaks of a node from those of its parent, and reports whether any changed.
func (y *hybrid) refreshStreaks(n node) (changed bool) {
	y.own = y.states(y.own, y.list(n))
	if n.id != 0 {
		y.above = y.statesAbove(y.above, n)
	}
	for i, was := range y.own {
		s := state{count: was.count}
		if n.id != 0 {
			s = y.nextState(n, column(i), was.count, y.above[i])
		}
		if s != was {
			c := y.edit(n, column(i))
			c.offset = s.offset
			c.streak = s.streak
			changed = true
		}
	}
	return changed
}

// states overwrites buf with the states of a list, by column.
func (y *hybrid) states(buf []state, l cellList) []state {
	buf = append(buf[:0], make([]state, 2*len(y.groups))...)
	for c := range y.cells.all(l) {
		buf[c.column] = c.state()
	}
	return buf
}

// statesAbove is states for the parent of a mapped node. The root has a whole window of every group.
func (y *hybrid) statesAbove(buf []state, n node) []state {
	if parent, ok := y.parent(n); ok {
		if !y.isTrueParent(parent, n) {
			return y.states(buf, 0)
		}
		return y.states(buf, y.list(parent))
	}
	buf = y.states(buf, 0)
	for i := range buf {
		buf[i].streak = y.groups[column(i).group()].Window
	}
	return buf
}

// nextState computes one state of a mapped node from that of its parent.
func (y *hybrid) nextState(n node, col column, count uint8, above state) state {
	group := y.groups[col.group()]
	s := state{count: count}
	atEnd := above.offset+1 >= group.Span // the group's next block ends here
	// A further full-attention group may hold a partial block, which does not end the streak.
	if s.count == 0 || !atEnd && group.Window == WholePrefix {
		if !atEnd && above.streak > 0 {
			s.offset = above.offset + 1
			s.streak = above.streak
		}
		return s
	}
	held := y.heldPieces(n.hash, col.group(), col.tier())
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
func (t *Translator) setCheckpoints(n node) {
	y := t.hybrid
	tiers := y.tiers(n)
	if tiers == 0 {
		return
	}
	var windows [2]int // by tier: the groups that hold their whole window
	for c := range y.cells.all(y.list(n)) {
		if c.count > 0 && c.streak == y.groups[c.column.group()].Window {
			windows[c.column.tier()]++
		}
	}
	for tier := range indexer.Tier(2) {
		complete := tiers.Has(tier) && len(y.groups) > 0 && windows[tier] == len(y.groups)
		withheld := complete && y.inherited
		if complete != tiers.Has(checkpointOf[tier]) && !withheld && !t.postpone(n) {
			t.setTier(n, checkpointOf[tier], complete)
		}
	}
}

// postpone leaves a change of a node to the next batch if its partition has already applied this one (rule T4), and
// reports that. An heir can disagree with its predecessor about such a node, because it cannot confirm
// the parent of a loose block.
func (t *Translator) postpone(n node) bool {
	y := t.hybrid
	if t.heir == nil || y.tiers(n)&residentTiers == 0 || !t.blockHasBatch(n.id) {
		return false
	}
	if last := len(y.postponed) - 1; last < 0 || y.postponed[last] != n.hash {
		y.postponed = append(y.postponed, n.hash)
	}
	return true
}

// dropCheckpoint drops a checkpoint as soon as its block has left the tier. If that waited for the end of the
// batch, the checkpoint would keep the name live after dead names. A store in the same batch would then reuse
// that name, and an heir would find it loose.
func (t *Translator) dropCheckpoint(n node, tier indexer.Tier) {
	if tier <= indexer.Host && !t.hybrid.tiers(n).Has(tier) {
		t.setTier(n, checkpointOf[tier], false)
	}
}

// setTier claims or drops one tier of a hash, if it is mapped. The caller must call flushRanges afterwards.
func (t *Translator) setTier(n node, tier indexer.Tier, held bool) {
	id := n.id
	if id == 0 || t.blocks.tiers(id).Has(tier) == held {
		return
	}
	if held {
		t.addTier(id, tier)
		return
	}
	if t.blocks.tiers(id) == tier.Mask() {
		delete(t.loose, n.hash)
		t.flushRanges() // an owner must receive pending claims while the name is live
	}
	t.dropTiers(id>>2, 1<<(id&3), tier.Mask(), true)
}
