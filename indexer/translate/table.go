package translate

import (
	"math/bits"
	"math/rand/v2"
	"slices"
)

// The hash table of a blockMap consists of buckets of one cache line, each with 16 words of 32 bits:
//
//	word 0-14  entry: block ID (idBits) | tag of the hash (32 - idBits); 0 = free
//	word 15    number of entries that spilled past this bucket (8) | filter of their tags (24)
//
// The home bucket of a hash is the high word of hash*buckets, so the table may have any size. The tag is the
// top of the low word, and is unrelated to the path tag. If a bucket is full, an entry spills into the next
// one.
//
// A search ends at a bucket past which nothing has spilled, or after it has visited all buckets. Removal
// therefore needs no tombstones. The filter also ends most searches for absent hashes at buckets that have
// spilled. It is cleared when the spill count drops to 0. A count of 255 is never decremented.
const (
	bucketSlots = 15
	bucketWords = 16

	// maxIDBits leaves two bits for the tag. maxHeld limits the blocks of one slot, so that the IDs fit even
	// if every unit holds only one block.
	maxIDBits = 30
	maxHeld   = 1 << 27

	spillMask  = 0xff
	spillShift = 8
)

// spillBit returns the bit of a tag in a bucket's spill filter.
func spillBit(tag uint32) uint32 { return 1 << (spillShift + tag>>16*24>>16) }

// blockMap maps engine hashes to blocks. The hash table holds block IDs, and the units hold the keys, runs and
// tiers. The garbage collector has to follow only one pointer per chunk of 256 block IDs.
type blockMap struct {
	table   []uint32 // buckets * bucketWords words
	buckets uint64   // number of buckets
	count   int      // number of entries
	tagMask uint32   // the bits of an entry that hold the tag
	// mul is the hash multiplier, a random odd number for each map. Engines choose the keys, so they must not
	// be able to predict collisions.
	mul uint64

	chunks     []*chunk      // storage of the units; nil = released
	lower      []*lowerChunk // lower tiers by chunk; nil until a lower tier is used
	free       []uint64      // bit per unit: free; one word per chunk
	rotor      int           // word of free at which allocUnit starts searching
	freeUnits  int           // number of bits set in free
	holes      int           // number of nil entries in chunks
	lowestHole int           // chunks has no nil entry below this index
	empty      []uint32      // chunks that became empty since the last trimUnits

	annexes     []*annexChunk // by chunk, only in a hybrid slot; may be shorter than chunks
	annexChunks int           // number of those that are not nil
	annexed     bool          // every chunk has annexes
	annexMoved  bool          // a unit with an annex has moved since the last batch ended

	removed int      // entries removed since the last size check in fit
	burst   int      // largest single store or removal since then, or since keep was 0
	keep    int      // size checks for which burst remains, because it has outgrown a fitted table
	churned bool     // shrink has checked the size, so the initial growth is over
	mem     *Memory  // allocates table and chunks
	scratch *Scratch // shared buffers and the kernel selection
}

func (m *blockMap) init(mem *Memory, scratch *Scratch) {
	*m = blockMap{mem: mem, scratch: scratch, mul: rand.Uint64() | 1}
}

func (m *blockMap) len() int { return m.count }

func (m *blockMap) bytes() uint64 {
	n := uint64(len(m.table))*4 + uint64(len(m.chunks)-m.holes)*chunkBytes + uint64(cap(m.free)+cap(m.chunks)+cap(m.lower))*8
	for _, l := range m.lower {
		if l != nil {
			n += chunkUnits * 2
		}
	}
	return n + uint64(m.annexChunks)*annexChunkBytes + uint64(cap(m.annexes))*8
}

// reset removes all blocks and releases the memory.
func (m *blockMap) reset() {
	for at, c := range m.chunks {
		if c != nil {
			m.dropAnnexes(at)
			release(m.mem, c[:])
		}
	}
	release(m.mem, m.table)
	*m = blockMap{mem: m.mem, scratch: m.scratch, mul: m.mul, annexed: m.annexed}
}

func (m *blockMap) hash(k uint64) (home uint64, tag uint32) {
	hi, lo := bits.Mul64((k^k>>32)*m.mul, m.buckets)
	return hi, uint32(lo>>32) & m.tagMask
}

func (m *blockMap) bucket(b uint64) *[bucketWords]uint32 {
	return (*[bucketWords]uint32)(m.table[b*bucketWords:])
}

func (m *blockMap) next(b uint64) uint64 {
	if b+1 == m.buckets {
		return 0
	}
	return b + 1
}

// find returns the block of a hash, or 0 if it is not mapped.
func (m *blockMap) find(k uint64) uint32 {
	if m.count == 0 {
		return 0
	}
	home, tag := m.hash(k)
	id, _, _ := m.search(k, home, tag)
	return id
}

// search returns the block of a hash, or 0, and the bucket and index of its entry.
func (m *blockMap) search(k, home uint64, tag uint32) (id uint32, b uint64, slot int) {
	for b = home; ; {
		found := m.scan(b, tag)
		for f := found & probeMatch; f != 0; f &= f - 1 {
			slot = bits.TrailingZeros32(f)
			id = m.bucket(b)[slot] &^ m.tagMask
			if m.key(id) == k {
				return id, b, slot
			}
		}
		if found&probeEnds != 0 || m.bucket(b)[bucketSlots]&spillBit(tag) == 0 {
			return 0, 0, 0
		}
		b = m.next(b)
		if b == home {
			return 0, 0, 0 // visited all buckets: in a small table, every filter may have the bit
		}
	}
}

// resolve completes the probe of a hash. It returns the block, or 0 if the hash is not mapped.
func (m *blockMap) resolve(k uint64, p *probe) uint32 {
	home := uint64(p.home)
	if p.found&probeMatch == 0 {
		if p.found&probeEnds != 0 {
			return 0
		}
		home = m.next(home)
	} else if m.key(p.id) == k {
		return p.id // the candidate's chunk still exists, because trimUnits runs only between events
	}
	id, _, _ := m.search(k, home, p.tag)
	return id
}

// place inserts an entry into the first bucket with a free entry, starting at home.
func (m *blockMap) place(home uint64, entry uint32) {
	for b := home; ; b = m.next(b) {
		if free := m.scan(b, 0) >> probeFreeShift & probeMatch; free != 0 {
			m.bucket(b)[bits.TrailingZeros32(free)] = entry
			m.count++
			return
		}
		spill := &m.bucket(b)[bucketSlots]
		if *spill&spillMask < spillMask {
			*spill++
		}
		*spill |= spillBit(entry & m.tagMask)
	}
}

// erase removes the entry of a mapped hash.
func (m *blockMap) erase(k uint64) {
	home, tag := m.hash(k)
	_, b, slot := m.search(k, home, tag)
	m.eraseAt(home, b, slot)
}

// eraseAt frees an entry in bucket b, and decrements the spill counts of the buckets from home up to b.
func (m *blockMap) eraseAt(home, b uint64, slot int) {
	m.bucket(b)[slot] = 0
	for ; home != b; home = m.next(home) {
		switch spill := &m.bucket(home)[bucketSlots]; *spill & spillMask {
		case 1:
			*spill = 0
		case spillMask:
		default:
			*spill--
		}
	}
	m.count--
	m.removed++
}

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

// expect makes the next fit leave space for a store of n blocks.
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

// splitGo is the portable kernel of split.
func (m *blockMap) splitGo(old []uint32, oldMask uint32) {
	spill := old[len(old)-1] & spillMask
	for b := 0; b < len(old); b += bucketWords {
		from := (*[bucketWords]uint32)(old[b:])
		if spill == 0 {
			pair := (*[2 * bucketWords]uint32)(m.table[2*b:])
			// The bits are random, so avoid branching on them: a free entry writes a zero, which the next entry
			// overwrites.
			var next [2]uint32
			for _, e := range from[:bucketSlots] {
				top := e >> 31
				pair[top*bucketWords+next[top]&(bucketWords-1)] = e&oldMask<<1 | e&^oldMask
				used := (e | -e) >> 31
				next[top] += used
				m.count += int(used)
			}
		}
		spill = from[bucketSlots] & spillMask
	}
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
