package misses

import "sync/atomic"

// frequentBlocks remembers the prefix of the blocks that a node has recently missed. A system prompt behind a timestamp
// may have too few blocks for any to be sampled, although it makes up most tokens. Such blocks are found here.
//
// Each entry has the block's short hash and its chain's. The zero value is empty, and safe for concurrent use.
// It has several times scannedPerNode entries, so that a quiet model's blocks outlast the scans of a busy one.
type frequentBlocks [1 << 16]atomic.Uint64

func (f *frequentBlocks) entry(group uint32, b block) (*atomic.Uint64, uint64) {
	content := shorten(b.content + uint64(group))
	return &f[content%uint32(len(f))], uint64(content)<<32 | uint64(shorten(b.chain))
}

func (f *frequentBlocks) hasOtherPrefix(group uint32, b block) bool {
	at, value := f.entry(group, b)
	stored := at.Load()
	return stored>>32 == value>>32 && stored != value
}

// scan counts a prompt's missed blocks that had another prefix, and those from the first of them to its end. Then it
// remembers them all.
func (f *frequentBlocks) scan(q *Query) (found, afterChange uint64) {
	matched := q.matched()
	var held block
	for _, hash := range q.Hashes[:matched] {
		held = held.next(hash)
	}
	b := held
	for _, hash := range q.Hashes[matched:] {
		b = b.next(hash)
		if f.hasOtherPrefix(q.Group.ID, b) {
			found++
		}
		afterChange += min(found, 1)
	}
	b = held
	for _, hash := range q.Hashes[matched:] {
		b = b.next(hash)
		at, value := f.entry(q.Group.ID, b)
		at.Store(value)
	}
	return found, afterChange
}
