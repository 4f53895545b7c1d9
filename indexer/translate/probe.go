package translate

import "math/bits"

// probe is the result of scanning a hash's home bucket. The assembly kernels depend on its layout.
type probe struct {
	home  uint32 // index of the home bucket
	tag   uint32 // the hash's tag, shifted to its position in an entry
	found uint32 // bit masks; see probeMatch
	id    uint32 // block of the first entry with this tag, or 0; a candidate, whose key is not yet compared
}

// In probe.found, bits 0-14 mark the entries that have the tag, and bits 16-30 mark the free entries. Bit 31
// means that the hash has not spilled beyond this bucket.
const (
	probeMatch     = 1<<bucketSlots - 1
	probeFreeShift = 16
	probeEnds      = 1 << 31
)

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

// locateGo is the portable kernel of locate.
func (m *blockMap) locateGo(keys []uint64, blocks []probe) {
	for i, k := range keys {
		home, tag := m.hash(k)
		blocks[i].home = uint32(home)
		blocks[i].tag = tag
	}
}

// probeGo is the portable probe kernel. Tests use it as the reference for the assembly kernels.
func (m *blockMap) probeGo(out []probe) (open int) {
	for i := range out {
		p := &out[i]
		home := uint64(p.home)
		tag := p.tag
		found := m.scanGo(home, tag)
		p.id = 0
		if f := found & probeMatch; f != 0 {
			p.id = m.bucket(home)[bits.TrailingZeros32(f)] &^ m.tagMask
			open++
		} else if found&probeEnds == 0 {
			if m.bucket(home)[bucketSlots]&spillBit(tag) == 0 {
				found |= probeEnds
			} else {
				open++
			}
		}
		p.found = found
	}
	return open
}

// scanGo is the portable kernel of scan. It ignores the spill filter, and sets bit 31 only if nothing has
// spilled.
func (m *blockMap) scanGo(b uint64, tag uint32) uint32 {
	bu := m.bucket(b)
	var found uint32
	for slot := range bucketSlots {
		e := bu[slot]
		if e == 0 {
			found |= 1 << (probeFreeShift + slot)
		} else if (e^tag)&m.tagMask == 0 {
			found |= 1 << slot
		}
	}
	if bu[bucketSlots] == 0 {
		found |= probeEnds
	}
	return found
}
