package translate

import (
	"math/bits"
	"math/rand/v2"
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

// hash returns the home bucket of an engine hash, and its tag in the position that it has in an entry.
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

// probe scans the home buckets of all keys in one pass, so that their cache misses overlap. It returns the
// number of keys that may be mapped. out must be at least as long as keys, and the table must have buckets.
func (m *blockMap) probe(keys []uint64, out []probe) (open int) {
	if len(keys) == 0 {
		return 0
	}
	out = out[:len(keys)]
	m.locate(keys, out)
	return m.probeBatch(keys, out)
}

// lookupAll returns the block of each hash, or 0 if it is not mapped. The result is valid until the next call.
func (t *Translator) lookupAll(engines []uint64) (ids []uint32) {
	ids = sized(&t.scratch.ids, len(engines))
	clear(ids)
	probes := t.scratch.probes(len(engines))
	open := t.blocks.probe(engines, probes)
	for i := 0; open > 0; i++ {
		if p := &probes[i]; p.found&probeMatch != 0 || p.found&probeEnds == 0 {
			open--
			ids[i] = t.blocks.resolve(engines[i], p)
		}
	}
	return ids
}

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
// The kernel inserts every key whose probe sequence has no entry with the same tag. It defers the other keys, about one
// in a thousand, to the loop here, which compares the full keys.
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
