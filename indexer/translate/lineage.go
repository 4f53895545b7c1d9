package translate

import "math/bits"

// link adds newly mapped, consecutive blocks of one run, at the root or below a parent.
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

// adoptStates moves the cells of newly mapped, consecutive blocks to their annexes, and marks the blocks that have or
// may get a state.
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

// unlink removes the positions of a unit that have just left their last tier. It must not look up hashes, because
// callers erase the table entries either before or afterwards.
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

// forgetLeaf frees the cells of an evicted block that ends its run, if no group holds it and nothing depends on it.
// That is the usual case, and saves a stay in hybrid.unplaced.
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
