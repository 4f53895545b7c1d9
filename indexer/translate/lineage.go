package translate

import "math/bits"

// This file keeps the links between parents and children (links.go) current as the blocks of a hybrid slot are mapped
// and unmapped.

// link links consecutive blocks of one run that have just been mapped, at the root or below parent.
func (y *hybrid) link(root bool, parent node, blocks []probe) {
	first := y.nodeAt(blocks[0].id)
	if y.blocks.follows(parent.id, first.id) {
		y.blocks.join(parent.id, first.id)
	} else if !root {
		y.forks.add(parent.hash, first.hash)
	}
	for i := int(4 - first.id&3); i < len(blocks); i += 4 {
		y.blocks.join(blocks[i-1].id, blocks[i].id)
	}
	if len(y.unplaced) > 0 || y.placed > 0 || y.spans {
		y.adoptStates(blocks)
	}
	y.touch(y.nodeAt(blocks[len(blocks)-1].id))
}

// adoptStates handles groups that have stored blocks before the full-attention group did. It moves the cells of the
// newly mapped, consecutive blocks from hybrid.unplaced to their annexes, and marks the blocks that have a state or may
// get one.
func (y *hybrid) adoptStates(blocks []probe) {
	belowState := true
	for i := range blocks {
		n := y.nodeAt(blocks[i].id)
		if list, ok := y.unplaced[n.hash]; ok {
			delete(y.unplaced, n.hash)
			y.setList(n, list)
		}
		hasState := y.hasState(n)
		if hasState || belowState && y.spans {
			y.mark(n)
		}
		belowState = hasState
	}
}

// unlink removes the links of the positions in the bit set dead of unit u, which have just left their last tier. A
// child that remains gets a fork, and cells that a group still needs move to hybrid.unplaced. unlink must not look up
// hashes, because some callers erase the table entries before the call and others after it.
func (t *Translator) unlink(u, dead uint32) {
	y := t.hybrid
	m := &t.blocks
	live := m.liveBits(u)
	if y.isBareEnd(u, dead, live) {
		dead &= -dead // only the first has a link to another block that remains
	}
	for dead != 0 {
		off := uint32(bits.Len32(dead) - 1)
		dead &^= 1 << off
		n := y.nodeAt(u<<2 | off)
		child := m.after(n.id, live)
		if child != 0 {
			m.separate(n.id, child)
			y.forks.add(n.hash, m.key(child))
		}
		if parent, ok := y.leaveParent(n, live|dead); ok && y.pathOnly {
			y.lostChild = append(y.lostChild, parent)
		}
		if child == 0 && y.forgetLeaf(n) {
			continue
		}
		y.unmapped = append(y.unmapped, n.hash)
		if y.hasState(n) {
			t.detachRecords(n)
			y.setList(node{hash: n.hash}, y.list(n)&^queued)
			y.setList(n, 0)
			y.mark(node{hash: n.hash})
		}
	}
}

// isBareEnd reports whether the dead positions of a unit are consecutive, end their run, and have no state.
func (y *hybrid) isBareEnd(u, dead, live uint32) bool {
	a := y.blocks.annex(u)
	first := dead & -dead
	isEnd := a.next == 0 && live < first && (dead+first)&dead == 0
	return isEnd && a.cells == [4]cellList{} && !y.pathOnly && y.placed == 0
}

// unlinkBareUnit is unlink for a whole unit that is about to leave the device, if the unit ends its run, does not begin
// it, and has no state or checkpoint. Otherwise it changes nothing and returns false.
func (y *hybrid) unlinkBareUnit(u uint32) bool {
	m := y.blocks
	prev := m.annex(u).prev
	if prev == 0 || m.lowerOf(u) != 0 || !y.isBareEnd(u, wholeUnit, 0) {
		return false
	}
	m.separate(prev<<2|3, u<<2)
	return true
}

// forgetLeaf frees the cells of an evicted block that ends its run, and reports whether nothing remains of the block.
// That is so if no group holds the block and no fork depends on it. This usual case saves an entry in hybrid.unplaced.
func (y *hybrid) forgetLeaf(n node) bool {
	if y.pathOnly || y.placed > 0 {
		return false
	}
	list := y.list(n)
	for c := range y.cells.all(list) {
		if c.count > 0 {
			return false
		}
	}
	if list == 0 {
		return true
	}
	if _, forked := y.forks.byParent[n.hash]; forked {
		return false
	}
	y.cells.release(list)
	y.setList(n, 0)
	return true
}

// leaveParent removes a node from its parent's children. ok is false at the root.
func (y *hybrid) leaveParent(n node, live uint32) (parent uint64, ok bool) {
	id := y.blocks.before(n.id, live)
	if id == 0 {
		return y.forks.remove(n.hash)
	}
	y.blocks.separate(id, n.id)
	return y.blocks.key(id), true
}
