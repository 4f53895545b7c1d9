package tree

import (
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// A tally is a reference count for each position of a chain: the number of (slot, tier) pairs that cover it.
// It has 32 bits per position of the chain's capacity, and is private to the lane. Chains with many holders
// have one, so that the cost of a change depends only on its size and not on the number of holders.

// maxRowsWithoutTally is the number of cuts, island rows and tier rows above which a chain gets a tally. Up to
// that number, recount scans them.
const maxRowsWithoutTally = 64

func tallyUnits(capacity uint32) uint32 { return (capacity + 3) / 4 }

func (l *Lane) tallyAt(r ref, capacity uint32) []uint32 {
	return unsafe.Slice((*uint32)(l.arena.at(r)), capacity)
}

// hold updates Lane.held and the chain's tally after a slot has gained [from, to) in a tier.
func (l *Lane) hold(h *header, side *sideRecord, t indexer.Tier, from, to uint32) {
	l.held[t] += uint64(to - from)
	if side.tally() == 0 {
		return
	}
	l.steps += uint64(to - from)
	fresh := uint32(0)
	slots := l.tallyAt(side.tally(), h.capacity())[from:to]
	for i := range slots {
		if slots[i]++; slots[i] == 1 {
			fresh++
		}
	}
	l.setCounts(side, max(side.tip(), to), side.covered()+fresh)
}

// release updates Lane.held and the chain's tally after a slot has lost [from, to) in a tier.
func (l *Lane) release(h *header, side *sideRecord, t indexer.Tier, from, to uint32) {
	l.held[t] -= uint64(to - from)
	if side.tally() == 0 {
		return
	}
	l.steps += uint64(to - from)
	gone, tip := uint32(0), side.tip()
	all := l.tallyAt(side.tally(), h.capacity())
	slots := all[from:to]
	for i := range slots {
		if slots[i]--; slots[i] == 0 {
			gone++
		}
	}
	for ; tip > 0 && all[tip-1] == 0; tip-- {
		l.steps++
	}
	l.setCounts(side, tip, side.covered()-gone)
}

// needsTally reports whether a chain without a tally has enough holders for one, and there is memory for it.
func (l *Lane) needsTally(h *header, side *sideRecord) bool {
	rows := uint32(0)
	if b := l.cover(h); b != nil {
		rows = b.live()
	}
	for _, list := range [...]ref{side.islands(), h.tiers()} {
		if list != 0 {
			rows += l.rowList(list).live()
		}
	}
	return rows > maxRowsWithoutTally && side.tally() == 0 &&
		l.arena.hasSpace(uint64(tallyUnits(h.capacity()))*unitBytes+l.chains*clearBytes, maxClass*unitBytes)
}

// makeTally builds the tally from the chain's coverage, and updates tip and covered.
func (l *Lane) makeTally(h *header, side *sideRecord) {
	r := l.arena.alloc(tallyUnits(h.capacity()), forCoverage)
	slots := l.tallyAt(r, h.capacity())
	clear(slots)
	l.eachCoveredRange(h, side, func(from, to, n uint32) {
		for i := from; i < to; i++ {
			slots[i] += n
		}
	})
	side.setTally(r)
	tip, covered := uint32(0), uint32(0)
	for i, n := range slots {
		if n > 0 {
			covered++
			tip = uint32(i + 1)
		}
	}
	l.setCounts(side, tip, covered)
}

// eachCoveredRange calls found for every cut, island and lower-tier span of a chain. It reports all slots with
// a bit in one call.
func (l *Lane) eachCoveredRange(h *header, side *sideRecord, found func(from, to, slots uint32)) {
	cuts := func(list []uint64) {
		l.steps += uint64(len(list))
		for _, w := range list {
			if lo(w) != 0 {
				found(0, lo(w), 1)
			}
		}
	}
	cuts(h[hCuts:])
	if b := l.cover(h); b != nil {
		cuts(unsafe.Slice(b.cut(0), b.count()))
		if n := b.bits(); n > 0 {
			found(0, h.length(), n)
		}
	}
	if list := side.islands(); list != 0 {
		for _, row := range l.rowList(list).rows() {
			if v := lo(row); v&manyFlag != 0 {
				l.eachSpan(l.spanBlock(v), found)
			} else if v != 0 {
				l.steps++
				found(span(v).from(), span(v).to(), 1)
			}
		}
	}
	for _, row := range l.tierRows(h) {
		for t := indexer.Host; lo(row) != 0 && t < indexer.NumTiers; t++ {
			l.eachSpan(l.tierSpans(ref(row), t), found)
		}
	}
}

func (l *Lane) eachSpan(spans []span, found func(from, to, slots uint32)) {
	l.steps += uint64(len(spans))
	for _, sp := range spans {
		found(sp.from(), sp.to(), 1)
	}
}

// moveTally resizes a chain's tally for a new capacity. Positions beyond that capacity must be uncovered.
func (l *Lane) moveTally(side *sideRecord, from, to uint32) {
	old := side.tally()
	if old == 0 || from == to {
		return
	}
	next := l.arena.alloc(tallyUnits(to), forCoverage)
	slots := l.tallyAt(next, to)
	clear(slots[copy(slots, l.tallyAt(old, from)):])
	l.arena.release(old, tallyUnits(from), forCoverage)
	side.setTally(next)
}
