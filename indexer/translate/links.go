package translate

import "unsafe"

// Streaks pass from parent to child, so a hybrid slot must find the parent and the children of each hash. Consecutive
// live positions of a run are parent and child, and an annex links them across the boundary of a unit. Every other
// mapped block is a root or has a fork, which names its parent by hash. A parent that is removed and stored again
// therefore finds its children.

// annex has what a hybrid slot keeps beside one unit. It is zero while the unit is free.
type annex struct {
	prev, next uint32 // the run's adjacent units, while the positions on both sides of the boundary are live
	cells      [4]cellList
}

type annexChunk [chunkUnits]annex

const annexChunkBytes = uint64(unsafe.Sizeof(annexChunk{}))

// annex returns the annex of a unit. useAnnexes must have been called.
func (m *blockMap) annex(u uint32) *annex { return &m.annexes[u/chunkUnits][u%chunkUnits] }

// cells returns the cell list of a mapped block.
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

// moveAnnex copies the annex of a unit that compact moves, and updates the links of its neighbors.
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

// before returns the block at the previous position of block id's run, or 0 if that position is dead. live is the set
// of live positions of id's unit.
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

// fork links a block to a parent that is not the previous position of its run. The forks of one parent form a ring,
// through the hashes prev and next.
type fork struct {
	parent, prev, next uint64
	inherited          bool // a dump has named the parent, and may have named another hash at that position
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
