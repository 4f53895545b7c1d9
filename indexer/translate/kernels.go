package translate

import "math/bits"

// A kernel processes all hashes of an event in one pass. This file has the portable kernels, and kernels_amd64.go
// selects between them and the assembly versions.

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

// splitGo is the portable kernel of split.
func (m *blockMap) splitGo(old []uint32, oldMask uint32) {
	spill := old[len(old)-1] & spillMask
	for b := 0; b < len(old); b += bucketWords {
		from := (*[bucketWords]uint32)(old[b:])
		if spill == 0 {
			m.count += splitBucket(from, (*[2 * bucketWords]uint32)(m.table[2*b:]), oldMask)
		}
		spill = from[bucketSlots] & spillMask
	}
}

// splitBucket divides a bucket's entries between two empty buckets by their top bit, and returns their number. The
// bits are random, so it does not branch on them: the bucket that does not get an entry gets a zero, which its next
// entry overwrites.
func splitBucket(from *[bucketWords]uint32, pair *[2 * bucketWords]uint32, oldMask uint32) int {
	var low, high uint32
	for _, e := range from[:bucketSlots] {
		top := uint32(int32(e) >> 31)
		used := (e | -e) >> 31
		moved := e&oldMask<<1 | e&^oldMask
		pair[low%bucketWords] = moved &^ top
		pair[bucketWords+high%bucketWords] = moved & top
		low += used &^ top
		high += used & top
	}
	return int(low + high)
}

// deferAll is the portable kernel of enter and take: it defers all n keys to the caller's scalar loop.
func deferAll(deferred []uint32, n int) (left int) {
	for i := range n {
		deferred[i] = uint32(i)
	}
	return n
}
