package translate

import "math/bits"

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
// about one in a thousand, and add compares their full keys.
func (m *blockMap) enterLocated(keys []uint64, blocks []probe) bool {
	deferred := m.scratch.indexLists(len(keys))
	left := m.enterBatch(keys, blocks, deferred)
	m.count += len(keys) - left
	for _, i := range deferred[:left] {
		if !m.add(keys[i], &blocks[i]) {
			for j := range blocks {
				m.undoEnter(&blocks[j])
			}
			return false
		}
	}
	return true
}

// add inserts one key. It returns false if the key is already mapped.
func (m *blockMap) add(k uint64, p *probe) bool {
	for b := uint64(p.home); ; {
		found := m.scan(b, p.tag)
		for f := found & probeMatch; f != 0; f &= f - 1 {
			if m.key(m.bucket(b)[bits.TrailingZeros32(f)]&^m.tagMask) == k {
				return false
			}
		}
		ends := found&probeEnds != 0 || m.bucket(b)[bucketSlots]&spillBit(p.tag) == 0
		b++
		if b == m.buckets {
			b = 0
		}
		if ends || b == uint64(p.home) {
			m.place(uint64(p.home), p.tag|p.id)
			return true
		}
	}
}

// undoEnter removes the entry for p, if it was inserted.
func (m *blockMap) undoEnter(p *probe) {
	for b := uint64(p.home); ; {
		bucket := m.bucket(b)
		for slot, e := range bucket[:bucketSlots] {
			if e == p.tag|p.id {
				m.eraseAt(uint64(p.home), b, slot)
				m.removed--
				return
			}
		}
		ends := bucket[bucketSlots]&spillBit(p.tag) == 0
		b++
		if b == m.buckets {
			b = 0
		}
		if ends || b == uint64(p.home) {
			return
		}
	}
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
