package translate

// enter maps each keys[i] to the block blocks[i].id, whose unit must already contain the key. If a key is
// already mapped or occurs twice, enter changes nothing and returns false.
func (m *blockMap) enter(keys []uint64, blocks []probe) bool {
	if len(keys) == 0 {
		return true
	}
	m.locate(keys, blocks)
	return m.enterLocated(keys, blocks)
}

// enterLocated is enter for keys on which locate has been called since the last resize.
//
// The kernel inserts every key whose probe sequence has no entry with the same tag. It defers the others,
// about one in a thousand, and search compares their full keys.
func (m *blockMap) enterLocated(keys []uint64, blocks []probe) bool {
	deferred := m.scratch.indexLists(len(keys))
	left := m.enterBatch(keys, blocks, deferred)
	m.count += len(keys) - left
	for _, i := range deferred[:left] {
		p := &blocks[i]
		if id, _, _ := m.search(keys[i], uint64(p.home), p.tag); id != 0 {
			m.undoEnter(keys, blocks)
			return false
		}
		m.place(uint64(p.home), p.tag|p.id)
	}
	return true
}

// undoEnter removes the entries that enterLocated has inserted.
func (m *blockMap) undoEnter(keys []uint64, blocks []probe) {
	for i, p := range blocks {
		if id, b, slot := m.search(keys[i], uint64(p.home), p.tag); id == p.id {
			m.eraseAt(uint64(p.home), b, slot)
			m.removed--
		}
	}
}

// reinsert enters blocks into a new table in batches, so that it can use the batch kernels.
func (m *blockMap) reinsert(each func(add func(id uint32))) {
	var keys [128]uint64
	blocks := m.scratch.probes(len(keys))
	n := 0
	each(func(id uint32) {
		keys[n] = m.key(id)
		blocks[n].id = id
		n++
		if n == len(keys) {
			m.enter(keys[:], blocks)
			n = 0
		}
	})
	m.enter(keys[:n], blocks[:n])
}

// take removes the entries of keys, and sets blocks[i].id to the block of keys[i], or to 0 if it was not
// mapped. If a key occurs twice, only one occurrence gets the block. take does not change the units.
func (m *blockMap) take(keys []uint64, blocks []probe) {
	m.locate(keys, blocks)
	deferred := m.scratch.indexLists(len(keys))
	left := m.takeBatch(keys, blocks, deferred)
	m.count -= len(keys) - left
	m.removed += len(keys) - left
	for _, i := range deferred[:left] {
		p := &blocks[i]
		id, b, slot := m.search(keys[i], uint64(p.home), p.tag)
		p.id = id
		if id != 0 {
			m.eraseAt(uint64(p.home), b, slot)
		}
	}
}

// deferAll is the portable kernel of enter and take: it defers all n keys to the caller's scalar loop.
func deferAll(deferred []uint32, n int) (left int) {
	for i := range n {
		deferred[i] = uint32(i)
	}
	return n
}
