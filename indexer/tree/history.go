package tree

import (
	"cmp"
	"slices"
	"sync/atomic"
)

// chainHistory keeps recently freed chains and trimmed tails that have logged evictions. Explain uses it to find
// the path of evicted blocks that are no longer in the tree. Each chain or tail is one entry:
//
//	0  chain ref (32)    | version that ended (32)
//	1  parent ref (32)   | the parent's version at that time (32); for a root: group | partition
//	2  fork (16) | blocks (16) | kind (16)
//	3  local hashes of the blocks; for a root: the anchor
//
// An entry identifies its chain and its parent by ref and version, as the eviction log does. That version of
// the parent is either still live or was archived later. The parent of a tail is the new version of its own
// chain, so the blocks before the trim are known for the old version too.
//
// Entries are immutable, and are appended to segments. When the history exceeds historyLimit, the oldest
// segment is retired, like any memory that readers may hold. A lane that runs out of memory retires all
// segments.
//
// Readers load ring and version atomically. The other fields belong to the lane's goroutine.
type chainHistory struct {
	ring      []atomic.Uint64  // segment ref (32) | segment number (32); 0 = unused
	segments  []historySegment // the lane's view of the same ring
	first     int              // ring index of the oldest segment
	count     int              // segments in use
	number    uint32           // number of the newest segment
	wordsLeft uint32           // free words in the newest segment
	bytes     uint64           // total size of the segments in use
	version   uint64           // last chain version that the lane assigned
}

// historySegment is an arena object that holds history entries. Its first word is the number of words in use,
// including that word.
type historySegment struct {
	at    ref
	units uint32
}

const (
	historyHead  = 3 // words
	kindTail     = 3
	segmentUnits = pageUnits

	// The history has one segment for every evictionsPerSegment entries of the eviction log, which is at most
	// 1 MiB for 4,096 entries. It is also limited to 1/historyDivisor of the live chain content, but that
	// limit is never below minHistoryBytes.
	evictionsPerSegment = 16
	historyDivisor      = 256
	minHistoryBytes     = 40 << 10
)

func (d *chainHistory) init(drops int) {
	n := max(drops, 0)
	if n > 0 {
		n = max(n/evictionsPerSegment, minHistoryBytes/segmentUnits/unitBytes)
	}
	d.ring, d.segments = make([]atomic.Uint64, n), make([]historySegment, n)
}

// historyLimit returns the size limit of the history in bytes. A larger entry is kept, but as the only one.
func (l *Lane) historyLimit() uint64 {
	limit := uint64(len(l.history.ring)) * segmentUnits * unitBytes
	return min(limit, max(minHistoryBytes, l.arena.live[forContent]/historyDivisor))
}

// nextVersion returns a new chain version. Versions are never 0, and repeat only after 2^32 assignments.
func (l *Lane) nextVersion() uint32 {
	version := max(uint32(l.history.version)+1, 1)
	store(&l.history.version, uint64(version))
	return version
}

// archiveRoot adds a root to the history before it is freed, if evictions were logged below it.
func (l *Lane) archiveRoot(c ref, h *header) {
	if l.arena.side(c).dropped() {
		l.appendHistory([...]uint64{pack(uint32(c), hi(h[hLength])), h[hCuts], 1<<16 | kindRoot<<32}, h[hCuts+1:hCuts+2])
	}
}

// archiveChain adds a chain to the history before it is freed, if evictions were logged in or below it. It flags
// the parent, which must then be archived too.
func (l *Lane) archiveChain(c ref, h *header) {
	if !l.arena.side(c).dropped() {
		return
	}
	parent, n := h.parent(), h.length()
	l.arena.side(parent).setDropped()
	l.appendHistory([...]uint64{
		pack(uint32(c), hi(h[hLength])), pack(uint32(parent), hi(l.arena.header(parent)[hLength])),
		uint64(h.fork()) | uint64(n)<<16 | kindChain<<32,
	}, l.arena.words(h.content(), int(n)))
}

// archiveTail adds a tail that was just trimmed to the history, if evictions were logged in or below the chain.
// version is the chain's version before the trim.
func (l *Lane) archiveTail(c ref, h *header, version uint32, tail []uint64) {
	side := l.arena.side(c)
	if !side.dropped() {
		return
	}
	// The chain keeps its flag: this entry refers to the new version, which must be archived in its turn.
	l.appendHistory([...]uint64{
		pack(uint32(c), version), pack(uint32(c), hi(h[hLength])),
		uint64(h.length()) | uint64(len(tail))<<16 | kindTail<<32,
	}, tail)
}

// appendHistory appends one entry. It stores the segment's word count last, which publishes the entry.
func (l *Lane) appendHistory(head [historyHead]uint64, blocks []uint64) {
	d := &l.history
	n := uint32(historyHead + len(blocks))
	if n > d.wordsLeft {
		l.openSegment(n)
	}
	last := d.first + d.count - 1
	if last >= len(d.segments) {
		last -= len(d.segments)
	}
	x := d.segments[last]
	end := l.arena.word(x.at, 0)
	w := l.arena.words(x.at, int(x.units)*2)[*end:]
	copy(w, head[:])
	copy(w[historyHead:], blocks)
	d.wordsLeft -= n
	store(end, *end+uint64(n))
}

// openSegment starts a segment with space for n words. It first retires old segments to stay within the limit.
func (l *Lane) openSegment(n uint32) {
	d := &l.history
	units := max(segmentUnits, (n+2)/2)
	size := uint64(roundUp(units)) * unitBytes
	for limit := l.historyLimit(); d.count == len(d.segments) || d.count > 0 && d.bytes+size > limit; {
		l.retireSegment()
	}
	x := historySegment{l.arena.alloc(units, forHistory), units}
	*l.arena.word(x.at, 0) = 1
	at := d.first + d.count
	if at >= len(d.segments) {
		at -= len(d.segments)
	}
	d.number++
	d.ring[at].Store(pack(uint32(x.at), d.number))
	d.segments[at] = x
	d.count++
	d.wordsLeft = units*2 - 1
	d.bytes += size
}

// retireSegment retires the oldest segment.
func (l *Lane) retireSegment() {
	d := &l.history
	d.ring[d.first].Store(0)
	x := d.segments[d.first]
	if d.first++; d.first == len(d.segments) {
		d.first = 0
	}
	if d.count--; d.count == 0 {
		d.wordsLeft = 0
	}
	d.bytes -= uint64(roundUp(x.units)) * unitBytes
	l.retire(x.at, x.units, forHistory)
}

// retireHistory retires all segments.
func (l *Lane) retireHistory() {
	for l.history.count > 0 {
		l.retireSegment()
	}
}

// eachHistoryEntry calls found for every entry, newest first, so an archived parent is visited before its
// children. It returns false if the pin is revoked or found returns false.
func (r *Reader) eachHistoryEntry(l *Lane, found func(w []uint64) bool) bool {
	type numbered struct {
		at     ref
		number uint32
	}
	var segments []numbered
	for i := range l.history.ring {
		if w := l.history.ring[i].Load(); w != 0 {
			segments = append(segments, numbered{ref(w), hi(w)})
		}
	}
	slices.SortFunc(segments, func(a, b numbered) int { return cmp.Compare(int32(b.number-a.number), 0) })
	var starts []int
	for _, x := range segments {
		n := int(load(l.arena.word(x.at, 0)))
		if !r.ok() {
			return false
		}
		words := l.arena.words(x.at, n)
		starts = starts[:0]
		for i := 1; i < n; {
			starts = append(starts, i)
			i += historyHead + int(uint16(words[i+2]>>16))
			if !r.ok() {
				return false
			}
		}
		for end := n; len(starts) > 0; {
			at := starts[len(starts)-1]
			if !found(words[at:end:end]) {
				return false
			}
			starts, end = starts[:len(starts)-1], at
		}
	}
	return true
}
