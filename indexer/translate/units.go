package translate

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// A unit stores up to four consecutive positions of one run in five words:
//
//	word 0    run index (30) | position/4 (14) | held in the device tier (4) | path tag of the predecessor (16)
//	word 1-4  engine hashes of the four positions
//
// The hash of a removed position stays until the unit is freed, because the path tags of the later positions
// are computed from it. A block ID is unit*4 + position%4. Unit 0 is unused, so that no block has ID 0.
const (
	unitWords  = 5
	chunkUnits = 64  // one word of the free bitmap; hard-coded in the assembly kernels
	wholeUnit  = 0xf // the set of all positions
	chunkIDs   = chunkUnits * 4
	chunkBytes = chunkUnits * unitWords * 8

	// spareUnits is the number of free units that must remain after an empty chunk is released.
	spareUnits = 16

	maxRuns = 1 << 30

	baseShift = 30
	maskShift = 44
	tagShift  = 48
	runMask   = 1<<baseShift - 1
	maskBits  = 0xf << maskShift
)

// tagMul is a fixed multiplier, because path tags are sent between nodes.
const tagMul = 0x9e3779b97f4a7c15

// mixTag extends a path tag by one engine hash. For a given hash it is a bijection, so two paths with
// different tags still have different tags after the same extension.
func mixTag(tag uint16, h uint64) uint16 {
	return tag*0x9e35 + uint16(h*tagMul>>48)
}

// mixTags equals four calls of mixTag, but its multiplications do not depend on each other.
func mixTags(tag uint16, h *[4]uint64) uint16 {
	const c = 0x9e35
	const c2, c3, c4 = c * c & 0xffff, c * c * c & 0xffff, c * c * c * c & 0xffff
	return tag*c4 + uint16(h[0]*tagMul>>48)*c3 + uint16(h[1]*tagMul>>48)*c2 + uint16(h[2]*tagMul>>48)*c + uint16(h[3]*tagMul>>48)
}

// chunk is the unit of allocation for units.
type chunk [chunkUnits * unitWords]uint64

// lowerChunk holds the lower tiers of a chunk's units, with one bit per position: host (4) | disk (4) |
// external (4). It is allocated when the chunk first has a block in a lower tier.
type lowerChunk [chunkUnits]uint16

func packUnit(run uint32, pos int, tag uint16) uint64 {
	return uint64(run) | uint64(pos>>2)<<baseShift | uint64(tag)<<tagShift
}

func (m *blockMap) unit(u uint32) *[unitWords]uint64 {
	c := m.chunks[u/chunkUnits]
	return (*[unitWords]uint64)(c[u%chunkUnits*unitWords:])
}

func (m *blockMap) key(id uint32) uint64 { return m.unit(id >> 2)[1+id&3] }
func (m *blockMap) run(id uint32) uint32 { return uint32(m.unit(id >> 2)[0] & runMask) }

func (m *blockMap) pos(id uint32) int { return unitPos(m.unit(id >> 2)[0]) + int(id&3) }

func unitPos(word uint64) int { return int(word>>baseShift&(1<<14-1)) << 2 }

// tag returns the path tag of a block.
func (m *blockMap) tag(id uint32) uint16 {
	u := m.unit(id >> 2)
	tag := uint16(u[0] >> tagShift)
	for i := uint32(0); i <= id&3; i++ {
		tag = mixTag(tag, u[1+i])
	}
	return tag
}

func (m *blockMap) tiers(id uint32) indexer.TierMask {
	dev := m.unit(id >> 2)[0] >> maskShift >> (id & 3) & 1
	if m.lower == nil {
		return indexer.TierMask(dev)
	}
	low := m.lowerOf(id>>2) >> (id & 3)
	return indexer.TierMask(uint64(low&1)<<1 | uint64(low>>4&1)<<2 | uint64(low>>8&1)<<3 | dev)
}

// lowerOf returns the lower tiers of a unit.
func (m *blockMap) lowerOf(u uint32) uint16 {
	if m.lower == nil || m.lower[u/chunkUnits] == nil {
		return 0
	}
	return m.lower[u/chunkUnits][u%chunkUnits]
}

// liveBits returns the set of a unit's positions that any tier holds.
func (m *blockMap) liveBits(u uint32) uint32 {
	low := m.lowerOf(u)
	return uint32(m.unit(u)[0]>>maskShift&0xf) | uint32(low|low>>4|low>>8)&0xf
}

// setTier marks a block as held in a tier.
func (m *blockMap) setTier(id uint32, tier indexer.Tier) {
	if tier == indexer.Device {
		m.unit(id >> 2)[0] |= 1 << (maskShift + id&3)
		return
	}
	m.lowerWord(id >> 2)[id>>2%chunkUnits] |= 1 << (4*uint16(tier-1) + uint16(id&3))
}

// lowerWord returns the lowerChunk for unit u, and allocates it if needed.
func (m *blockMap) lowerWord(u uint32) *lowerChunk {
	if m.lower == nil {
		m.lower = make([]*lowerChunk, len(m.chunks))
	}
	l := m.lower[u/chunkUnits]
	if l == nil {
		l = new(lowerChunk)
		m.lower[u/chunkUnits] = l
	}
	return l
}

// clearTierBits removes a unit's positions in set from a tier.
func (m *blockMap) clearTierBits(u uint32, set uint32, tier indexer.Tier) {
	if tier == indexer.Device {
		m.unit(u)[0] &^= uint64(set) << maskShift
	} else if m.lower != nil && m.lower[u/chunkUnits] != nil {
		m.lower[u/chunkUnits][u%chunkUnits] &^= uint16(set) << (4 * (tier - 1))
	}
}

// tierBits returns the set of a unit's positions that one tier holds.
func (m *blockMap) tierBits(u uint32, tier indexer.Tier) uint32 {
	if tier == indexer.Device {
		return uint32(m.unit(u)[0] >> maskShift & 0xf)
	}
	return uint32(m.lowerOf(u)>>(4*(tier-1))) & 0xf
}

// follows reports whether block id is the next position of prev's run.
func (m *blockMap) follows(prev, id uint32) bool {
	return prev != 0 && m.run(prev) == m.run(id) && m.pos(prev)+1 == m.pos(id)
}

func (m *blockMap) allocUnit() uint32 {
	u, _ := m.allocUnits(1)
	return u
}

// allocUnits allocates from one to limit adjacent units of one chunk. It continues upwards from the chunk of the
// previous allocation, so that the units of a run are close together.
func (m *blockMap) allocUnits(limit int) (first, count uint32) {
	if m.freeUnits == 0 {
		m.addChunk()
	}
	w := m.rotor
	for m.free[w] == 0 {
		w++
		if w == len(m.free) {
			w = 0
		}
	}
	m.rotor = w
	b := bits.TrailingZeros64(m.free[w])
	n := min(bits.TrailingZeros64(^(m.free[w] >> b)), limit)
	m.free[w] &= ^uint64(0) << (b + n)
	m.freeUnits -= n
	return uint32(w)<<6 | uint32(b), uint32(n)
}

func (m *blockMap) freeUnit(u uint32) {
	m.free[u>>6] |= 1 << (u & 63)
	m.freeUnits++
	if m.lower != nil && m.lower[u/chunkUnits] != nil {
		m.lower[u/chunkUnits][u%chunkUnits] = 0
	}
	if at := u / chunkUnits; m.free[at] == ^uint64(0) {
		m.empty = append(m.empty, at)
	}
}

// trimUnits releases empty chunks while enough spare units remain. It must run between events, because an
// event's probes may refer to blocks that the event has erased. Releasing promptly lets all slots that share a
// Memory reuse the same chunks for the short time between a store and its evictions.
func (m *blockMap) trimUnits() {
	for _, at := range m.empty {
		if m.free[at] == ^uint64(0) && m.freeUnits >= chunkUnits+spareUnits {
			m.dropChunk(int(at))
		}
	}
	m.empty = m.empty[:0]
}

// addChunk adds chunkUnits free units. It reuses the index of a released chunk if there is one.
func (m *blockMap) addChunk() {
	at := len(m.chunks)
	if m.holes > 0 {
		for at = m.lowestHole; m.chunks[at] != nil; at++ {
		}
		m.holes--
		m.lowestHole = at + 1
	} else {
		if at == cap(m.chunks) {
			// Grow by an eighth. append would double the capacity, which is costly with thousands of slots.
			capacity := at + at/8 + 4
			m.chunks = append(make([]*chunk, 0, capacity), m.chunks...)
			m.free = append(make([]uint64, 0, capacity), m.free...)
		}
		m.chunks = append(m.chunks, nil)
		m.free = append(m.free, 0)
		if m.lower != nil {
			m.lower = append(m.lower, nil)
		}
	}
	m.chunks[at] = (*chunk)(allocate[uint64](m.mem, len(chunk{})))
	if m.annexed {
		m.addAnnexes(at)
	}
	m.free[at] = ^uint64(0)
	m.freeUnits += chunkUnits
	if at == 0 {
		m.free[0] &^= 1
		m.freeUnits--
	}
	m.rotor = at
}

// dropChunk releases an empty chunk.
func (m *blockMap) dropChunk(at int) {
	release(m.mem, m.chunks[at][:])
	m.dropAnnexes(at)
	m.chunks[at] = nil
	m.free[at] = 0
	m.freeUnits -= chunkUnits
	m.holes++
	m.lowestHole = min(m.lowestHole, at)
	if m.lower != nil {
		m.lower[at] = nil
	}
}

// usedUnits returns the set of a chunk's units that are in use.
func (m *blockMap) usedUnits(chunk int) uint64 {
	switch {
	case m.chunks[chunk] == nil:
		return 0
	case chunk == 0:
		return ^m.free[0] &^ 1
	}
	return ^m.free[chunk]
}

// eachUnit visits every unit in use; visit may free it.
func (m *blockMap) eachUnit(visit func(u uint32)) {
	for w := range m.free {
		for used := m.usedUnits(w); used != 0; used &= used - 1 {
			visit(uint32(w)<<6 | uint32(bits.TrailingZeros64(used)))
		}
	}
}

// eachHeld calls visit for every unit with positions in a tier, and passes the set of those positions. visit
// may free the unit. n must be the tier's total number of blocks. For a lower tier, it skips chunks without a
// lowerChunk.
func (m *blockMap) eachHeld(tier indexer.Tier, n int, visit func(u, set uint32)) {
	for w := 0; n > 0; w++ {
		if tier != indexer.Device && m.lower[w] == nil {
			continue
		}
		for used := m.usedUnits(w); used != 0; used &= used - 1 {
			u := uint32(w)<<6 | uint32(bits.TrailingZeros64(used))
			if set := m.tierBits(u, tier); set != 0 {
				n -= bits.OnesCount32(set)
				visit(u, set)
			}
		}
	}
}

func lowest(m indexer.TierMask) indexer.Tier {
	return indexer.Tier(bits.TrailingZeros8(uint8(m)))
}
