package translate

import (
	"math/bits"
	"slices"
)

// Load factors of the table. While the slot's cache is filling, the table doubles. Once the map has churned,
// the table is fitted to its content. It then tolerates a higher peak, because engines announce a store before
// the evictions that it caused.
const (
	maxLoad    = 0.75  // before churn, the table grows above this load
	growLoad   = 0.375 // before churn, the load after growing
	fitLoad    = 0.75  // after churn, the load after resizing
	peakLoad   = 0.90  // after churn, the table grows above this load
	shrinkLoad = 0.62  // after churn, the table shrinks below this load
	minTable   = 4     // buckets

	// burstChecks is the number of size checks for which a table that had to grow again keeps the space. Prompts that
	// are long for the slot's cache are rarer than checks, and each would otherwise rebuild the table twice.
	burstChecks = 32
)

// expect records the size of a store or removal, so that the next fit leaves space for a store of that size.
func (m *blockMap) expect(n int) {
	m.burst = max(m.burst, n)
	if m.keep > 0 && n > m.burst/2 {
		m.keep = burstChecks
	}
}

// reserve grows the table if needed, so that n more entries fit.
func (m *blockMap) reserve(n int) {
	limit := maxLoad
	load := growLoad
	if m.churned {
		limit = peakLoad
		load = fitLoad
	}
	need := m.count + n
	m.expect(n)
	for float64(need) > limit*float64(m.buckets*bucketSlots) {
		idBits := bits.TrailingZeros32(m.tagMask)
		if m.churned || m.count < need/2 || idBits+1 > maxIDBits {
			if m.churned {
				m.keep = burstChecks
			}
			m.rebuild(need, load)
			return
		}
		m.double(idBits + 1)
	}
}

// double doubles the table, mostly without reading keys. The top bit of a tag selects one of the two new
// buckets. The ID field gains the bit that the tag loses, which it needs for twice as many blocks. Only the
// entries of a bucket whose predecessor has spilled are rehashed from their keys, because their home is
// unknown.
func (m *blockMap) double(idBits int) {
	oldMask := m.tagMask
	old := m.newTable(2*m.buckets, idBits)
	m.split(old, oldMask)
	m.reinsert(func(add func(uint32)) {
		spill := old[len(old)-1] & spillMask
		for from := range slices.Chunk(old, bucketWords) {
			for i := 0; spill != 0 && i < bucketSlots; i++ {
				if from[i] != 0 {
					add(from[i] &^ oldMask)
				}
			}
			spill = from[bucketSlots] & spillMask
		}
	})
	release(m.mem, old)
}

// newTable replaces the table by an empty one. The caller must release the old one.
func (m *blockMap) newTable(buckets uint64, idBits int) (old []uint32) {
	old = m.table
	m.table = allocate[uint32](m.mem, int(buckets)*bucketWords)
	m.buckets = buckets
	m.tagMask = ^uint32(0) << idBits
	m.count = 0
	clear(m.table)
	return old
}

// fit calls shrink once the removals since its last call exceed half of the remaining entries.
func (m *blockMap) fit() {
	if m.removed > m.count/2 && m.buckets > minTable {
		m.shrink()
		m.removed = 0
		m.keep = max(m.keep-1, 0)
		if m.keep == 0 {
			m.burst = 0
		}
	}
}

// economize is shrink without the space that the table keeps for recurring long prompts.
func (m *blockMap) economize() {
	if m.keep > 0 {
		m.keep = 0
		m.burst = 0
	}
	m.shrink()
}

// shrink shrinks the table and the units if they are much too large. It may change block IDs.
func (m *blockMap) shrink() {
	if m.count == 0 {
		m.reset()
	}
	if m.buckets <= minTable {
		return
	}
	// Keep space for the largest recent store. Otherwise each long prompt would rebuild the table twice.
	load := min(fitLoad, peakLoad*float64(m.count)/float64(m.count+min(m.burst, m.count)))
	m.churned = true
	m.trimUnits()
	if float64(m.count) < load*(shrinkLoad/fitLoad)*float64(m.buckets*bucketSlots) {
		m.rebuild(m.count, load)
	}
	m.compact()
}

// rebuild replaces the table by one that has the given load with need entries.
func (m *blockMap) rebuild(need int, load float64) {
	buckets := max(uint64(float64(need)/load/bucketSlots)+1, minTable)
	// The tag gets the bits that the IDs do not need. reserveUnits widens the IDs if they outgrow their bits.
	ids := max(uint64(len(m.chunks)+1)*chunkIDs, uint64(float64(need)*1.25))
	m.retable(buckets, max(bits.Len64(ids), m.scratch.minIDBits))
}

// retable replaces the table by one with the given number of buckets and width of IDs, and enters all live blocks
// again.
func (m *blockMap) retable(buckets uint64, idBits int) {
	if idBits > maxIDBits {
		panic("translate: block ids exhausted") // unreachable, because MaxBlocks <= maxHeld
	}
	release(m.mem, m.newTable(buckets, idBits))
	m.reinsert(func(add func(uint32)) {
		m.eachUnit(func(u uint32) {
			for live := m.liveBits(u); live != 0; live &= live - 1 {
				add(u<<2 | uint32(bits.TrailingZeros32(live)))
			}
		})
	})
}

// reinsert enters blocks into a new table in batches, so that it can use the batch kernels.
func (m *blockMap) reinsert(each func(add func(id uint32))) {
	var keys [128]uint64
	blocks := m.scratch.probes(len(keys))
	n := 0
	flush := func() {
		for i := range n { // a loop of its own lets the cache misses overlap
			keys[i] = m.key(blocks[i].id)
		}
		m.enter(keys[:n], blocks[:n])
		n = 0
	}
	each(func(id uint32) {
		blocks[n].id = id
		n++
		if n == len(keys) {
			flush()
		}
	})
	flush()
}

// reserveUnits ensures that n units are free. It rebuilds the table with wider IDs if they no longer fit.
func (m *blockMap) reserveUnits(n int) {
	for m.freeUnits < n {
		m.addChunk()
	}
	if top := uint32(len(m.chunks)*chunkIDs - 1); top&m.tagMask != 0 {
		m.retable(m.buckets, bits.Len32(top)+1)
	}
}

// compact moves units out of the highest chunks and releases those, if many units are free.
func (m *blockMap) compact() {
	used := (len(m.chunks)-m.holes)*chunkUnits - 1 - m.freeUnits
	if m.freeUnits < used/4+2*chunkUnits {
		return
	}
	keep := used*9/8 + chunkUnits // units that stay allocated
	for at := len(m.chunks) - 1; at > 0 && (len(m.chunks)-m.holes)*chunkUnits > keep+chunkUnits; at-- {
		if m.chunks[at] == nil {
			continue
		}
		// Mark the chunk's free units as used, so that moveUnit does not allocate them.
		used := ^m.free[at]
		m.freeUnits -= bits.OnesCount64(m.free[at])
		m.free[at] = 0
		for ; used != 0; used &= used - 1 {
			m.moveUnit(uint32(at)<<6 | uint32(bits.TrailingZeros64(used)))
		}
		m.freeUnits += chunkUnits
		m.dropChunk(at)
	}
	for n := len(m.chunks); n > 1 && m.chunks[n-1] == nil; n = len(m.chunks) {
		m.chunks = m.chunks[:n-1]
		m.free = m.free[:n-1]
		if m.lower != nil {
			m.lower = m.lower[:n-1]
		}
		m.holes--
	}
	m.lowestHole = 0
	m.rotor = 0
}

// moveUnit copies a unit to a newly allocated one, and updates the block IDs in the table.
func (m *blockMap) moveUnit(from uint32) {
	to := m.allocUnit()
	src := m.unit(from)
	dst := m.unit(to)
	*dst = *src
	m.moveAnnex(from, to)
	if low := m.lowerOf(from); low != 0 {
		m.lowerWord(to)[to%chunkUnits] = low
	}
	for live := m.liveBits(from); live != 0; live &= live - 1 {
		off := uint32(bits.TrailingZeros32(live))
		k := src[1+off]
		home, tag := m.hash(k)
		_, b, slot := m.search(k, home, tag)
		m.bucket(b)[slot] = tag | to<<2 | off
	}
}
