package translate

import (
	"iter"
	"math/bits"
	"unsafe"
)

// A hybrid slot needs the parent and the children of each hash. Consecutive live positions of a run are parent and
// child. Every other mapped block is a root or has a fork, which names its parent by hash. A parent that is removed
// and stored again therefore finds its children.

// annex extends a unit of a hybrid slot. It is zero while the unit is free.
type annex struct {
	prev, next uint32 // the run's adjacent units, while the positions on both sides of the boundary are live
	cells      [4]cellList
}

type annexChunk [chunkUnits]annex

const annexChunkBytes = uint64(unsafe.Sizeof(annexChunk{}))

// annex returns the annex of a unit. useAnnexes must have been called.
func (m *blockMap) annex(u uint32) *annex { return &m.annexes[u/chunkUnits][u%chunkUnits] }

func (m *blockMap) cells(id uint32) *cellList {
	return &m.annexes[id/chunkIDs][id/4%chunkUnits].cells[id&3]
}

// useAnnexes gives annexes to all present and future units.
func (m *blockMap) useAnnexes() {
	m.annexed = true
	for at, c := range m.chunks {
		if c != nil && !m.hasAnnexes(at) {
			m.addAnnexes(at)
		}
	}
}

func (m *blockMap) hasAnnexes(chunk int) bool {
	return chunk < len(m.annexes) && m.annexes[chunk] != nil
}

func (m *blockMap) addAnnexes(chunk int) {
	for len(m.annexes) <= chunk {
		m.annexes = append(m.annexes, nil)
	}
	m.annexes[chunk] = (*annexChunk)(allocate[annex](m.mem, chunkUnits))
	clear(m.annexes[chunk][:])
	m.annexChunks++
}

func (m *blockMap) dropAnnexes(chunk int) {
	if m.hasAnnexes(chunk) {
		release(m.mem, m.annexes[chunk][:])
		m.annexes[chunk] = nil
		m.annexChunks--
	}
}

func (m *blockMap) moveAnnex(from, to uint32) {
	if !m.annexed {
		return
	}
	m.annexMoved = true
	a := *m.annex(from)
	*m.annex(to) = a
	if a.prev != 0 {
		m.annex(a.prev).next = to
	}
	if a.next != 0 {
		m.annex(a.next).prev = to
	}
}

// join records that block id is the next position of prev's run.
func (m *blockMap) join(prev, id uint32) {
	if id&3 == 0 {
		m.annex(prev >> 2).next = id >> 2
		m.annex(id >> 2).prev = prev >> 2
	}
}

// separate undoes join.
func (m *blockMap) separate(prev, id uint32) {
	if id&3 == 0 {
		m.annex(prev >> 2).next = 0
		m.annex(id >> 2).prev = 0
	}
}

// before returns the previous position of a block's run, or 0 if it is dead. live has the positions of the block's unit.
func (m *blockMap) before(id, live uint32) uint32 {
	if id&3 == 0 {
		if u := m.annex(id >> 2).prev; u != 0 {
			return u<<2 | 3
		}
	} else if live>>(id&3-1)&1 != 0 {
		return id - 1
	}
	return 0
}

// after is like before, for the next position.
func (m *blockMap) after(id, live uint32) uint32 {
	if id&3 == 3 {
		return m.annex(id>>2).next << 2
	}
	if live>>(id&3+1)&1 != 0 {
		return id + 1
	}
	return 0
}

// fork has the parent of a hash, and its neighbors in the ring of that parent's forks.
type fork struct {
	parent, prev, next uint64
	inherited          bool // a dump has named the parent, which may be another hash at its position
}

// forkTable holds the forks of a slot: about one for each run.
type forkTable struct {
	byChild  map[uint64]fork
	byParent map[uint64]uint64 // one child in the ring
}

func newForkTable() forkTable {
	return forkTable{byChild: map[uint64]fork{}, byParent: map[uint64]uint64{}}
}

func (t *forkTable) add(parent, child uint64) {
	t.byChild[child] = fork{parent: parent, prev: child, next: child}
	first, ok := t.byParent[parent]
	if !ok {
		t.byParent[parent] = child
		return
	}
	t.connect(t.byChild[first].prev, child)
	t.connect(child, first)
}

func (t *forkTable) connect(prev, next uint64) {
	f := t.byChild[prev]
	f.next = next
	t.byChild[prev] = f
	f = t.byChild[next]
	f.prev = prev
	t.byChild[next] = f
}

// remove deletes the fork of a hash. ok is false if it has none.
func (t *forkTable) remove(child uint64) (parent uint64, ok bool) {
	f, ok := t.byChild[child]
	if !ok {
		return 0, false
	}
	delete(t.byChild, child)
	if f.next == child {
		delete(t.byParent, f.parent)
	} else {
		t.connect(f.prev, f.next)
		t.byParent[f.parent] = f.next
	}
	return f.parent, true
}

// parent returns the parent of a mapped node. ok is false at the root.
func (y *hybrid) parent(n node) (_ node, ok bool) {
	if id := y.blocks.before(n.id, y.blocks.liveBits(n.id>>2)); id != 0 {
		return y.nodeAt(id), true
	}
	if f, ok := y.forks.byChild[n.hash]; ok {
		return y.node(f.parent), true
	}
	return node{}, false
}

// children yields the mapped children of a node, which need not be mapped itself.
func (y *hybrid) children(n node) iter.Seq[node] {
	return func(yield func(node) bool) {
		if n.id != 0 {
			if id := y.blocks.after(n.id, y.blocks.liveBits(n.id>>2)); id != 0 && !yield(y.nodeAt(id)) {
				return
			}
		}
		first, more := y.forks.byParent[n.hash]
		for h := first; more && yield(y.node(h)); more = h != first {
			h = y.forks.byChild[h].next
		}
	}
}

func (y *hybrid) isLeaf(n node) bool {
	for range y.children(n) {
		return false
	}
	return true
}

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
