package translate

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// A checkpoint depends on the streaks of all groups at its block, and a streak depends on the parent's streak. One
// event can therefore change the checkpoints of many descendants. Events only mark the nodes that they change, and this
// file recomputes those nodes and their descendants once, at the end of the batch.

// beginHybridBatch moves the queue of marked nodes into the buffer in Scratch, which is in the CPU cache because all
// slots of the loop use it. endHybridBatch returns the buffer.
func (t *Translator) beginHybridBatch() {
	t.hybrid.dirty = append(t.scratch.dirty[:0], t.hybrid.dirty...)
	t.scratch.dirty = nil
}

// refreshCheckpoints recomputes the streaks of the marked nodes and of the descendants that depend on them. It then
// claims and drops the checkpoints that have changed.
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

// endHybridBatch stores the records for the new counts of the refreshed nodes, and releases the batch's buffers.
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

// refreshPath refreshes a queued node together with its neighbors: the queued nodes directly above it, and those after
// it in its run. Working from the top down computes most nodes only once.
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

// takePath appends the nodes that refreshPath handles for n to dst, from the top down, and unmarks them.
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

// refresh recomputes the streaks of one node, and marks its children if a streak has changed. It also unmaps a block
// that only checkpoints or an unused path keep mapped, and frees the pieces that no group needs. next is the ID of the
// child that the caller refreshes anyway, or 0. If n is mapped, Scratch.above must have the states of its parent.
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

// refreshStreaks computes the states of a node from its parent's states in above, and reports whether any has changed.
// It copies the new states to own, frees the cells whose state is zero, and unmarks the node.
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

// statesAbove overwrites buf with the states of a mapped node's parent. At the root, every group counts as holding a
// whole window. Below an inherited parent that cannot be confirmed, no group holds anything.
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

// nextState computes the state of a mapped node for one group and tier. count is the number of copies that the group
// holds, and above is the parent's state. A held block extends the parent's streak, and a missing block ends it. Inside
// a larger block of the group, the streak is carried along unchanged.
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

// tiersOf returns the tiers that hold a hash, or 0 if the hash is not mapped.
func (t *Translator) tiersOf(h uint64) indexer.TierMask {
	if id := t.blocks.find(h); id != 0 {
		return t.blocks.tiers(id)
	}
	return 0
}

// setAllCheckpoints calls setCheckpoints for the mapped nodes, once for consecutive nodes of the same unit.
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

// wholeWindows returns the positions of unit u, among those in set, at which every group holds its whole window. The
// result has one bit set for the device and one for the host.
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

// claimUnit claims a tier other than the device for the positions of unit u in set. They must be live, and lack that
// tier.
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

// postpone reports whether the node's partition has already applied the current batch (rule T4), and if so queues the
// node for the next batch. An heir may compute another checkpoint for such a node than its predecessor did, because it
// cannot confirm the parent of a loose block. The heir must not write that change under a batch that the owners already
// have.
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

// dropCheckpoint drops a checkpoint as soon as its block has left the tier. If the drop waited for the end of the
// batch, the checkpoint would keep the block's name live after dead names of its run. A store in the same batch would
// then reuse that name, and an heir would find the block loose.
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
