package translate

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// beginHybridBatch moves the queue into the goroutine's buffer, which is in the CPU cache. endHybridBatch returns it.
func (t *Translator) beginHybridBatch() {
	t.hybrid.dirty = append(t.scratch.dirty[:0], t.hybrid.dirty...)
	t.scratch.dirty = nil
}

// refreshCheckpoints recomputes the nodes that changed in this batch, and the nodes that depend on them.
func (t *Translator) refreshCheckpoints() {
	y := t.hybrid
	for _, h := range y.postponed {
		if n := y.node(h); n.id != 0 {
			y.mark(n)
		}
	}
	y.postponed = nil
	if l := t.persisted; l != nil && y.placed+len(l.records) > 0 {
		for _, n := range y.dirty {
			if y.placed > 0 || len(l.records[n.hash]) > 0 {
				l.touch(n.hash)
			}
		}
	}
	slices.Reverse(y.dirty) // a stack, which grows during the loop
	for len(y.dirty)+len(y.lostChild) > 0 {
		for _, h := range y.lostChild {
			if n := y.node(h); n.id != 0 || t.orphans.has(h) {
				y.mark(n)
			}
		}
		y.lostChild = y.lostChild[:0]
		if last := len(y.dirty) - 1; last >= 0 {
			n, ok := y.requeued(y.dirty[last])
			y.dirty = y.dirty[:last]
			if ok {
				t.refreshPath(n)
			}
		}
	}
	// A streak may have changed twice. Emit only its final value, because an heir must not write to a partition
	// in which nothing changes.
	t.setAllCheckpoints(t.scratch.visited)
	t.flushRanges()
	t.recallHomes()
	for _, h := range y.unmapped {
		t.noteUnmapped(h)
	}
}

// endHybridBatch records the new counts of the refreshed nodes, and releases what the batch has used.
func (t *Translator) endHybridBatch() {
	y := t.hybrid
	s := t.scratch
	if t.persisted != nil {
		t.storeFresh(t.newCellRecords(s.visited))
		t.persisted.recalled = nil
	}
	s.dirty = reuseShared(y.dirty)
	y.dirty = nil
	s.visited = reuseShared(s.visited)
	s.dropped = reuseShared(s.dropped)
	t.blocks.annexMoved = false
	y.unmapped = reuse(y.unmapped)
	y.lostChild = reuse(y.lostChild)
	y.unplaced = shrunk(y.unplaced, &y.peakUnplaced)
	y.compactCells()
}

// refreshPath refreshes a queued node with the queued nodes directly above it and after it in its run. It begins at
// the top, so that most nodes are computed once.
func (t *Translator) refreshPath(n node) {
	y := t.hybrid
	s := t.scratch
	first := len(s.visited)
	s.visited = y.takePath(s.visited, n)
	path := s.visited[first:]
	s.own = y.states(s.own, 0)
	s.above = y.states(s.above, 0)
	var prev uint32
	for i, n := range path {
		if n.id != 0 {
			if prev != 0 && y.blocks.before(n.id, y.blocks.liveBits(n.id>>2)) == prev {
				s.above, s.own = s.own, s.above
			} else {
				s.above = y.statesAbove(s.above, n)
			}
		}
		var next uint32
		if i+1 < len(path) {
			next = path[i+1].id
		}
		t.refresh(n, next)
		prev = n.id
	}
}

// takePath unmarks the nodes for refreshPath, and appends them to dst from the top.
func (y *hybrid) takePath(dst []node, n node) []node {
	first := len(dst)
	for above, ok := n, true; ok && y.unmark(above); above, ok = y.parent(above) {
		dst = append(dst, above)
		if above.id == 0 {
			break
		}
	}
	if len(dst) == first || n.id == 0 {
		return dst
	}
	slices.Reverse(dst[first:])
	m := y.blocks
	for id := m.after(n.id, m.liveBits(n.id>>2)); id != 0 && *m.cells(id)&queued != 0; id = m.after(id, m.liveBits(id>>2)) {
		*m.cells(id) &^= queued
		dst = append(dst, y.nodeAt(id))
	}
	return dst
}

// refresh recomputes one node, and marks its children if it changed. It frees what the node no longer needs.
// next is the child that the caller refreshes anyway, or 0. Scratch.above must have the parent's states if n is mapped.
func (t *Translator) refresh(n node, next uint32) {
	y := t.hybrid
	if y.pathOnly && !y.heldIn(n, indexer.Device) && y.isLeaf(n) && !t.postpone(n) {
		t.dropTier(n, indexer.Device)
		t.orphans.remove(n.hash)
	}
	if n.id != 0 && !y.blocks.isResident(n.id) {
		t.setCheckpoints(n.id>>2, 1<<(n.id&3)) // drops them, which unmaps the block
		t.persisted.touch(n.hash)
		n.id = 0
	}
	if y.refreshStreaks(n, t.scratch.above, t.scratch.own) {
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

// refreshStreaks computes the states of a node from those of its parent, and reports whether any changed. It copies them
// to own, frees the cells of those that are zero, and unmarks the node.
func (y *hybrid) refreshStreaks(n node, above, own []state) (changed bool) {
	for i := range own {
		own[i] = state{}
		if y.spans && n.id != 0 && above[i].streak > 0 && y.groups[column(i).group()].Span > 0 {
			y.edit(n, column(i))
		}
	}
	list := y.list(n)
	needless := list&queued != 0
	for c := range y.cells.all(list) {
		s := state{count: c.count}
		if n.id != 0 {
			s = y.nextState(n, c.column, c.count, above[c.column])
		}
		changed = changed || s != c.state()
		needless = needless || s == state{}
		c.offset = s.offset
		c.streak = s.streak
		own[c.column] = s
	}
	if needless {
		y.setList(n, y.cells.prune(list)&^queued)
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
	group := &y.groups[col.group()]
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
	held := uint32(1)
	if group.Split > 0 {
		held = y.heldPieces(n.hash, col.group(), col.tier())
	}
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

// setAllCheckpoints calls setCheckpoints for the units of some nodes.
func (t *Translator) setAllCheckpoints(nodes []node) {
	var u, set uint32
	for _, n := range nodes {
		if n.id == 0 {
			continue
		}
		if n.id>>2 != u {
			t.setCheckpoints(u, set)
			u = n.id >> 2
			set = 0
		}
		set |= 1 << (n.id & 3)
	}
	t.setCheckpoints(u, set)
}

// setCheckpoints claims or drops the checkpoints of some positions of a unit according to their streaks.
func (t *Translator) setCheckpoints(u, set uint32) {
	if set == 0 {
		return
	}
	y := t.hybrid
	m := &t.blocks
	for tier, complete := range y.wholeWindows(u, set) {
		checkpoint := checkpointOf[tier]
		complete &= m.tierBits(u, indexer.Tier(tier))
		change := complete ^ m.tierBits(u, checkpoint)&set
		if y.inherited {
			change &^= complete
		}
		for left := change; left != 0 && t.heir != nil; left &= left - 1 {
			if t.postpone(y.firstOf(u, left)) {
				change &^= left & -left
			}
		}
		t.claimUnit(u, change&complete, checkpoint)
		for left := change &^ complete; left != 0; left &= left - 1 {
			t.dropTier(y.firstOf(u, left), checkpoint)
		}
	}
}

// wholeWindows returns, by tier, those of a unit's positions at which every group holds its whole window.
func (y *hybrid) wholeWindows(u, set uint32) (complete [2]uint32) {
	for ; set != 0 && len(y.groups) > 0; set &= set - 1 {
		var groups [2]int
		for c := range y.cells.all(y.blocks.annex(u).cells[bits.TrailingZeros32(set)&3]) {
			if c.count > 0 && c.streak == y.groups[c.column.group()].Window {
				groups[c.column.tier()]++
			}
		}
		for tier := range groups {
			if groups[tier] == len(y.groups) {
				complete[tier] |= set & -set
			}
		}
	}
	return complete
}

// claimUnit adds the host tier or a lower one to live positions of a unit that lack it.
func (t *Translator) claimUnit(u, set uint32, tier indexer.Tier) {
	if set == 0 {
		return
	}
	m := &t.blocks
	m.lowerWord(u)[u%chunkUnits] |= uint16(set) << (4 * (tier - 1))
	t.stats.Held[tier] += uint64(bits.OnesCount32(set))
	run := m.run(u << 2)
	for ; set != 0; set &= set + set&-set {
		first := firstRange[set&wholeUnit]
		t.addRange(indexer.OpClaim, tier, run, t.runs.at(run), m.pos(u<<2)+int(first.from), int(first.n))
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
		t.dropTier(n, checkpointOf[tier])
	}
}

// dropCheckpoints is dropCheckpoint for the positions of a unit that are about to leave the device or host tier.
func (t *Translator) dropCheckpoints(u, leaving uint32, tier indexer.Tier) {
	checkpoint := checkpointOf[tier]
	if dead := leaving & t.blocks.tierBits(u, checkpoint); dead != 0 {
		t.dropUnit(u, dead, checkpoint, true)
	}
}

// dropTier drops one tier of a hash, if it is mapped. The caller must call flushRanges afterwards.
func (t *Translator) dropTier(n node, tier indexer.Tier) {
	id := n.id
	if id == 0 || !t.blocks.tiers(id).Has(tier) {
		return
	}
	if t.blocks.tiers(id) == tier.Mask() {
		delete(t.loose, n.hash)
		t.flushRanges() // an owner must receive pending claims while the name is live
	}
	t.dropTiers(id>>2, 1<<(id&3), tier.Mask(), true)
}
