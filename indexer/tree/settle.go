package tree

import (
	"math/bits"
	"unsafe"
)

// The lane keeps two exact counts for each chain, over all slots and tiers. tip is the end of the last covered
// position, and covered is the number of covered positions. Cuts cover a prefix, so without islands and lower
// tiers both equal the highest cut. Otherwise the positions are counted in a bitmap. A chain with many holders
// derives both from its tally.

// raise updates tip and covered after a slot's cut has grown to the value to.
func (l *Lane) raise(c ref, h *header, side *sideRecord, to uint32) {
	if side.islands() != 0 || h.tiers() != 0 {
		if side.covered() < h.length() {
			l.recount(c)
		}
		return
	}
	if to > side.tip() {
		l.setCounts(side, to, to)
	}
}

// highestCut returns the highest cut of any slot.
func (l *Lane) highestCut(h *header) uint32 {
	top := uint32(0)
	for i := hCuts; i < hCuts+numCuts; i++ {
		top = max(top, lo(h[i]))
	}
	b := l.cover(h)
	if b == nil {
		return top
	}
	if b.bits() > 0 {
		return h.length()
	}
	if b.live() > 0 {
		l.steps += uint64(b.count())
		for _, w := range unsafe.Slice(b.cut(0), b.count()) {
			top = max(top, lo(w))
		}
	}
	return top
}

// recount recomputes tip and covered, unless a tally maintains them. It creates a tally if the chain needs one.
func (l *Lane) recount(c ref) {
	h, side := l.arena.header(c), l.arena.side(c)
	if side.tally() != 0 {
		return
	}
	if l.needsTally(h, side) {
		l.makeTally(h, side)
		return
	}
	top := l.highestCut(h)
	tip, covered := top, top
	if top < h.length() && (side.islands() != 0 || h.tiers() != 0) {
		tip, covered = l.countMarks(h, side)
	}
	l.setCounts(side, tip, covered)
}

func (l *Lane) setCounts(side *sideRecord, tip, covered uint32) {
	l.distinct += uint64(covered) - uint64(side.covered())
	side[2] = side[2]&^0xffffffff | uint64(tip) | uint64(covered)<<16
}

// countMarks computes tip and covered by marking every covered position in l.marks.
func (l *Lane) countMarks(h *header, side *sideRecord) (tip, covered uint32) {
	words := (h.length() + 63) / 64
	clear(l.marks[:words])
	l.eachCoveredRange(h, side, func(from, to, _ uint32) { l.mark(from, to) })
	for i, w := range l.marks[:words] {
		if w != 0 {
			covered += uint32(bits.OnesCount64(w))
			tip = uint32(i*64 + bits.Len64(w))
		}
	}
	return tip, covered
}

func (l *Lane) mark(from, to uint32) {
	for from < to {
		w, b := from/64, from%64
		n := min(64-b, to-from)
		l.marks[w] |= (^uint64(0) >> (64 - n)) << b
		from += n
	}
}

// settleFrom is settle after a slot's cut was lowered from cut, in a chain without islands or lower tiers.
// There is nothing to do if another slot has a higher cut.
func (l *Lane) settleFrom(c ref, cut uint32) {
	if cut < l.arena.side(c).tip() {
		return
	}
	l.settle(c)
}

// settle cleans up after a chain has lost coverage. It frees the chain if it has neither coverage nor
// children, and then its ancestors under the same condition. It trims the first chain that remains.
func (l *Lane) settle(c ref) {
	l.recount(c)
	for ; ; l.steps++ {
		h, side := l.arena.header(c), l.arena.side(c)
		if side.covered() > 0 || side.firstChild() != 0 {
			if !h.isRoot() {
				l.trim(c, h, max(side.tip(), side.lastFork()))
			}
			return
		}
		parent := h.parent()
		if l.freeChain(c); parent == 0 {
			return
		}
		c = parent
	}
}

// trim shortens a chain to tip blocks if that saves enough to justify a copy. With this threshold, eviction
// block by block copies each block a bounded number of times. A reader that matched the tail may not have read
// the coverage yet, so the chain must not grow until the current readers have unpinned. The forTrim entry
// enforces that.
func (l *Lane) trim(c ref, h *header, tip uint32) {
	length, capacity := h.length(), h.capacity()
	if dead := length - tip; dead < 4 || dead < capacity/8 {
		return
	}
	next := l.capacityFor(tip)
	if next >= capacity {
		return
	}
	if b := l.cover(h); b != nil && b.bits() == 0 && b.words() > 0 {
		// A bit would mean a different length after the trim, so remove the unused bitmap.
		l.shrinkCover(h, b)
	}
	l.stored -= uint64(length - tip)
	old, version := h.content(), hi(h[hLength])
	l.moveContent(c, next, tip)
	l.archiveTail(c, h, version, l.arena.words(old, int(length))[tip:])
	l.retire(old, l.contentUnits(capacity), forContent)
	l.arena.side(c).addTrim()
	l.retire(c, 0, forTrim)
	l.convertWholeCuts(c, h)
}

// convertWholeCuts gives bits to the holders of a whole chain, if those are smaller than their cuts. A system prompt
// is first stored within a longer chain, so its holders have cuts, which every query would scan.
func (l *Lane) convertWholeCuts(c ref, h *header) {
	b := l.cover(h)
	if b == nil || l.endHolders(h, l.arena.side(c)) < numCuts { // a tally answers that without a scan
		return
	}
	l.steps += uint64(b.count())
	if l.countCuts(h, 0).prefersBits() {
		l.growCover(h, 0)
	}
}

// shrinkCover replaces a coverage block in which no bit is set by one without a bitmap. It removes the block
// if it has no cuts either.
func (l *Lane) shrinkCover(h *header, b *coverBlock) {
	next := ref(0)
	if n := b.live(); n > 0 {
		next = l.arena.alloc(coverUnits(0, n+4), forCoverage)
		to := (*coverBlock)(l.arena.at(next))
		*to = coverBlock{pack(n, n+4), 0, pack(n, 0)}
		i := uint32(0)
		for _, w := range unsafe.Slice(b.cut(0), b.count()) {
			if lo(w) != 0 {
				*to.cut(i) = w
				i++
			}
		}
		to[3] = pack(uint32(l.newIndex(unsafe.Slice(to.cut(0), n), n+4, forCoverage)), 0)
	}
	store(&h[hCoverage], h[hCoverage]&^0xffffffff|uint64(next))
	l.retireCover(b)
}

// freeChain removes a chain or root without coverage and children from the tree, and retires its memory.
func (l *Lane) freeChain(c ref) {
	h, side := l.arena.header(c), l.arena.side(c)
	if h.isRoot() {
		l.unpublish(c, l.rootHash(lo(h[hCuts]), hi(h[hCuts]), h[hCuts+1]))
		l.archiveRoot(c, h)
		l.retire(c, 0, forChains)
		return
	}
	if side.islands() != 0 || side.aliases() != 0 || h.tiers() != 0 {
		panic("tree: chain freed while a slot holds some of it")
	}
	l.unlink(c)
	l.chains--
	l.stored -= uint64(h.length())
	if b := l.cover(h); b != nil {
		l.retireCover(b)
	}
	if r := side.tally(); r != 0 {
		l.arena.release(r, tallyUnits(h.capacity()), forCoverage)
	}
	l.archiveChain(c, h)
	l.retire(h.content(), l.contentUnits(h.capacity()), forContent)
	store(&h[hLength], packLength(0, 0, hi(h[hLength])+1))
	l.retire(c, 0, forChains)
}
