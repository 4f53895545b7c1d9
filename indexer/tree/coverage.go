package tree

import "unsafe"

// coverBlock is a coverage block. It extends the four cuts in a chain's header when the chain has more holders.
// A slot's cut means that it holds [0, cut) in the device tier. Blocks beyond the cut are islands, which MatchSets
// never reads.
//
//	0  entries (32)    | entry capacity (32)
//	1  bit words (32)  | 0
//	2  live entries (32) | slots with a bit (32)
//	3  slot index ref (32) | 1 + first free entry (32)
//	4  full[bit words]       bit per slot: holds the whole chain
//	   cuts[capacity]        cut (32) | slot (32); free: 0 (32) | 1 + next free entry (32)
//
// Words 2 and 3 are private to the lane. Readers load the others atomically.
//
// A slot has either a bit or a cut, and has both only while its bit is converted to a cut. The lane writes the
// cut first and then clears the bit. A reader loads the bits, then the header's cuts, then the block's cuts,
// so it cannot miss the slot.
//
// A cut is converted to a bit only when a new block is built. Until then a slot keeps its cut even if it holds
// the whole chain. Otherwise readers would have to retry indefinitely on a chain whose last blocks a slot
// drops and stores continuously.
type coverBlock [4]uint64

const coverHead = 4 // words

func coverUnits(words, capacity uint32) uint32 { return (coverHead + words + capacity + 1) / 2 }

func (b *coverBlock) count() uint32    { return lo(b[0]) }
func (b *coverBlock) capacity() uint32 { return hi(b[0]) }
func (b *coverBlock) words() uint32    { return lo(b[1]) }
func (b *coverBlock) live() uint32     { return lo(b[2]) }
func (b *coverBlock) bits() uint32     { return hi(b[2]) }

func (b *coverBlock) full(i uint32) *uint64 {
	return (*uint64)(unsafe.Add(unsafe.Pointer(b), uintptr(coverHead+i)*8))
}

func (b *coverBlock) cut(i uint32) *uint64 {
	return (*uint64)(unsafe.Add(unsafe.Pointer(b), uintptr(coverHead+b.words()+i)*8))
}

func (b *coverBlock) isFull(s uint32) bool {
	return s/64 < b.words() && *b.full(s / 64)>>(s%64)&1 != 0
}

func (l *Lane) cover(h *header) *coverBlock {
	if r := h.coverage(); r != 0 {
		return (*coverBlock)(l.arena.at(r))
	}
	return nil
}

// findCut returns the word with the slot's cut, or nil.
func (l *Lane) findCut(h *header, s uint32) *uint64 {
	for i := hCuts; i < hCuts+numCuts; i++ {
		if w := h[i]; hi(w) == s && w != 0 {
			return &h[i]
		}
	}
	b := l.cover(h)
	if b == nil || b.live() == 0 {
		return nil
	}
	cuts := unsafe.Slice(b.cut(0), b.count())
	if ix := ref(b[3]); ix != 0 {
		if i := l.indexFind(ix, s, cuts); i >= 0 {
			return &cuts[i]
		}
		return nil
	}
	for i := range cuts {
		if w := cuts[i]; hi(w) == s && lo(w) != 0 {
			return &cuts[i]
		}
	}
	return nil
}

// deviceCut returns the length of the chain prefix that slot s holds in the device tier, and the word that
// stores it. entry is nil if the slot has a bit or holds no prefix.
func (l *Lane) deviceCut(h *header, s uint32) (cut uint32, entry *uint64) {
	if b := l.cover(h); b != nil && b.isFull(s) {
		return h.length(), nil
	}
	if entry = l.findCut(h, s); entry != nil {
		return lo(*entry), entry
	}
	return 0, nil
}

// setCut sets the slot's cut; 0 removes it. old and entry must be the results of deviceCut.
func (l *Lane) setCut(h *header, s, cut, old uint32, entry *uint64) {
	if entry == nil && old > 0 { // the slot has a bit
		if cut > 0 {
			l.addCut(h, s, cut)
		}
		b := l.cover(h)
		w := b.full(s / 64)
		store(w, *w&^(1<<(s%64)))
		b[2] -= 1 << 32
		return
	}
	if entry == nil && cut > 0 && cut == h.length() {
		if b := l.cover(h); b != nil && s/64 < b.words() {
			w := b.full(s / 64)
			store(w, *w|1<<(s%64))
			b[2] += 1 << 32
			return
		}
	}
	switch {
	case entry == nil:
		if cut > 0 {
			l.addCut(h, s, cut)
		}
	case cut == 0:
		l.clearCut(h, entry)
	default:
		store(entry, pack(cut, s))
	}
}

// clearCut removes a cut. An entry of the coverage block goes on the block's free list.
func (l *Lane) clearCut(h *header, entry *uint64) {
	next := uint32(0)
	if p := uintptr(unsafe.Pointer(entry)) - uintptr(unsafe.Pointer(h)); p >= uintptr(len(h))*8 {
		b := l.cover(h)
		n := uint32((uintptr(unsafe.Pointer(entry)) - uintptr(unsafe.Pointer(b.cut(0)))) / 8)
		if ix := ref(b[3]); ix != 0 {
			l.indexDelete(ix, n, unsafe.Slice(b.cut(0), b.count()))
		}
		b[2]--
		next = hi(b[3])
		b[3] = pack(lo(b[3]), n+1)
	}
	store(entry, pack(0, next))
}

// addCut adds a cut for a slot that has none.
func (l *Lane) addCut(h *header, s, cut uint32) {
	for i := hCuts; i < hCuts+numCuts; i++ {
		if h[i] == 0 {
			store(&h[i], pack(cut, s))
			return
		}
	}
	b := l.cover(h)
	if b == nil {
		l.growCover(h, s)
		l.addCut(h, s, cut)
		return
	}
	if free := hi(b[3]); free != 0 {
		b[3] = pack(lo(b[3]), hi(*b.cut(free - 1)))
		l.putCut(b, free-1, s, cut)
		return
	}
	if n := b.count(); n < b.capacity() {
		l.putCut(b, n, s, cut)
		store(&b[0], pack(n+1, b.capacity()))
		return
	}
	// The slot must get a cut even if the larger block has space for its bit, because the caller may be about to
	// clear that bit or to extend the chain.
	l.growCover(h, s)
	l.addCut(h, s, cut)
}

func (l *Lane) putCut(b *coverBlock, i, s, cut uint32) {
	b[2]++
	if ix := ref(b[3]); ix != 0 {
		l.indexPut(ix, s, i)
	}
	store(b.cut(i), pack(cut, s))
}

// cutCounts describes the cuts of a chain.
type cutCounts struct {
	live  uint32
	whole uint32 // those that reach the end of the chain
	words uint32 // the size of a bitmap for their slots
}

// prefersBits reports whether a bitmap is smaller than the cuts that it would replace.
func (n cutCounts) prefersBits() bool { return n.whole >= max(numCuts, n.words) }

// countCuts counts a chain's cuts. The bitmap also has space for slot s.
func (l *Lane) countCuts(h *header, s uint32) (n cutCounts) {
	lists := [2][]uint64{h[hCuts:]}
	if b := l.cover(h); b != nil {
		lists[1] = unsafe.Slice(b.cut(0), b.count())
	}
	for _, cuts := range lists {
		for _, w := range cuts {
			if lo(w) == 0 {
				continue
			}
			n.live++
			s = max(s, hi(w))
			if lo(w) == h.length() {
				n.whole++
			}
		}
	}
	n.words = s/64 + 1
	return n
}

// growCover publishes a new coverage block with space for more cuts. If enough slots hold the whole chain that a
// bitmap is smaller than their cuts, or the old block has a bitmap, it converts their cuts to bits.
func (l *Lane) growCover(h *header, s uint32) {
	length := h.length()
	old := l.cover(h)
	counts := l.countCuts(h, s)
	live, words := counts.live, uint32(0)
	if old != nil {
		words = old.words()
	}
	convert := words > 0 || counts.prefersBits()
	if convert {
		words = max(words, counts.words)
		live -= counts.whole
	}
	inHeader := uint32(0)
	for _, w := range h[hCuts:] {
		if w != 0 && !(convert && lo(w) == length) {
			inHeader++
		}
	}
	listed := live - inHeader
	capacity := listed + listed/2 + 4
	r := l.arena.alloc(coverUnits(words, capacity), forCoverage)
	b := (*coverBlock)(l.arena.at(r))
	*b = coverBlock{pack(0, capacity), pack(words, 0), 0, 0}
	clear(unsafe.Slice(b.full(0), words))
	n, full := uint32(0), uint32(0)
	if old != nil {
		full = old.bits()
	}
	put := func(w uint64, listed bool) {
		switch {
		case lo(w) == 0:
		case convert && lo(w) == length:
			*b.full(hi(w) / 64) |= 1 << (hi(w) % 64)
			full++
		case listed:
			*b.cut(n) = w
			n++
		}
	}
	if old != nil {
		for i := range old.words() {
			*b.full(i) = *old.full(i)
		}
		for i := range old.count() {
			put(*old.cut(i), true)
		}
	}
	for i := hCuts; i < hCuts+numCuts; i++ {
		put(h[i], false)
	}
	b[0], b[2] = pack(n, capacity), pack(n, full)
	b[3] = pack(uint32(l.newIndex(unsafe.Slice(b.cut(0), n), capacity, forCoverage)), 0)
	store(&h[hCoverage], h[hCoverage]&^0xffffffff|uint64(r))
	if convert {
		for i := hCuts; i < hCuts+numCuts; i++ {
			if h[i] != 0 && lo(h[i]) == length {
				store(&h[i], 0)
			}
		}
	}
	if old != nil {
		l.retireCover(old)
	}
}

func (l *Lane) retireCover(b *coverBlock) {
	l.freeIndex(ref(b[3]), forCoverage)
	l.retire(l.arena.refOf(unsafe.Pointer(b)), coverUnits(b.words(), b.capacity()), forCoverage)
}
