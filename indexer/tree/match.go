package tree

import (
	"math/bits"
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// maxAttempts bounds how often a query is asked again because a lane took coverage from
// a slot that it reports. A query takes about a microsecond, so a second attempt is
// already rare; only a slot that drops without a pause gets to the last.
const maxAttempts = 8

// Match implements indexer.Reader.
func (r *Reader) Match(q indexer.Query, out *indexer.Scores) {
	r.matchLane(r.lanes[0], q, out)
	for _, l := range r.lanes[1:] { // a slot's replica is in one lane, so rows are disjoint
		r.matchLane(l, q, &r.scores)
		out.Rows, out.Tiers = append(out.Rows, r.scores.Rows...), append(out.Tiers, r.scores.Tiers...)
	}
}

func (r *Reader) matchLane(l *Lane, q indexer.Query, out *indexer.Scores) {
	out.Rows, out.Tiers = out.Rows[:0], out.Tiers[:0]
	if len(q.Locals) == 0 {
		return
	}
	for attempt := 1; ; attempt++ {
		r.enter(l)
		from := l.drops.now.Load()
		proved := r.walk(l, q, out) && r.proved(l, from, out)
		if r.leave() && (proved || attempt >= maxAttempts) {
			if !proved {
				r.once(out)
			}
			return
		}
		out.Rows, out.Tiers = out.Rows[:0], out.Tiers[:0]
	}
}

// once leaves one row of each slot. A slot that drops and stores while the walk looks at it may be
// met twice, which no proved answer has. Any of the rows will do: each block of it was held at
// some moment of the walk, and what was held all the time is in every one.
func (r *Reader) once(out *indexer.Scores) {
	clear(r.next)
	rows := out.Rows[:0]
	for _, row := range out.Rows {
		w, b := uint32(row.Slot)/64, uint64(1)<<(row.Slot%64)
		r.widen(w + 1)
		if r.next[w]&b == 0 {
			r.next[w] |= b
			rows = append(rows, row)
		}
	}
	out.Rows = rows
}

// walk follows the query down the tree. It reports false when the pin is lost.
//
// Whatever the lane does meanwhile, the answer of one walk is right claim by claim: each chain on
// the way has the blocks of the query as long as the reader is pinned, for it grows again only
// after that (see trim), and what was held all the time is found wherever it is looked for.
func (r *Reader) walk(l *Lane, q indexer.Query, out *indexer.Scores) bool {
	r.hops = r.hops[:0]
	r.active = r.active[:0]
	c, ok := r.root(l, q.Group, q.Partition, q.Anchor)
	if c == 0 || !ok {
		return ok
	}
	locals, base, fork := q.Locals, uint32(0), uint32(0)
	lower := false
	for hash := l.childHash(c, 0, locals[0]); l.arena.header(c).mayHaveChild(hash); {
		child, known, _, ok := r.child(l, c, fork, locals, hash)
		if !ok {
			return false
		}
		if child == 0 {
			break
		}
		h := l.arena.header(child)
		if known < len(locals) {
			// The next bucket loads while the coverage is read.
			if hash = l.childHash(child, uint32(known), locals[known]); h.mayHaveChild(hash) {
				l.prefetchBucket(hash)
			}
		}
		n, left, ok := r.enterChain(l, h, base, uint32(known), out)
		if !ok {
			return false
		}
		r.hops = append(r.hops, hop{child, base, n})
		lower = lower || hi(load(&h[hContent])) != 0
		c, fork, base, locals = child, n, base+n, locals[n:]
		if len(locals) == 0 || !left && !lower {
			break
		}
		if int(n) < known { // the tail was cut meanwhile
			hash = l.childHash(c, fork, locals[0])
		}
	}
	for w, set := range r.active {
		out.Rows = appendRows(out.Rows, w, set, base)
	}
	if lower {
		r.sawLower = true
		return r.walkTiers(l, out)
	}
	return true
}

// appendRows scores the slots in one word of a slot set.
func appendRows(rows []indexer.Row, word int, set uint64, depth uint32) []indexer.Row {
	had, n := len(rows), bits.OnesCount64(set)
	rows = slices.Grow(rows, n)[:had+n]
	added := rows[had:]
	for i := range added {
		added[i] = indexer.Row{Slot: indexer.Slot(word*64 + bits.TrailingZeros64(set)), Depth: depth}
		set &= set - 1
	}
	return rows
}

// enterChain takes the path through the first blocks of a chain, so many as extent says or are
// left of them: slots whose cut ends there are scored, those that hold all of it stay active. It
// reports whether any are left.
func (r *Reader) enterChain(l *Lane, h *header, base, extent uint32, out *indexer.Scores) (n uint32, left, ok bool) {
	first := base == 0
	if n, ok = r.coverage(l, h, extent, first); !ok {
		return 0, false, false
	}
	any := uint64(0)
	if first {
		r.active, r.next = r.next, r.active[:0]
		r.widen(uint32(len(r.active)))
		for _, e := range r.part {
			if s := hi(e); int(s/64) >= len(r.active) || r.active[s/64]>>(s%64)&1 == 0 {
				out.Rows = append(out.Rows, indexer.Row{Slot: indexer.Slot(s), Depth: lo(e)})
			}
		}
		for _, w := range r.active {
			any |= w
		}
		return n, any != 0, true
	}
	for _, e := range r.part {
		w, b := hi(e)/64, uint64(1)<<(hi(e)%64)
		if int(w) < len(r.active) && r.active[w]&^r.next[w]&b != 0 {
			r.active[w] &^= b
			out.Rows = append(out.Rows, indexer.Row{Slot: indexer.Slot(hi(e)), Depth: base + lo(e)})
		}
	}
	for w, set := range r.active {
		if set == 0 {
			continue
		}
		stay := set & r.next[w]
		out.Rows = appendRows(out.Rows, w, set&^stay, base)
		r.active[w] = stay
		any |= stay
	}
	return n, any != 0, true
}

// coverage reads who holds the first extent blocks of a chain into next, and the cuts
// of those who hold fewer into part. When the tail was cut off meanwhile, n is what is left of
// the extent: nobody held more at that moment. It reports false when the pin is lost.
func (r *Reader) coverage(l *Lane, h *header, extent uint32, first bool) (n uint32, ok bool) {
	for {
		if first {
			r.next = r.next[:0]
		}
		clear(r.next)
		r.part = r.part[:0]
		c := lo(load(&h[hCoverage]))
		if !r.ok() {
			return 0, false
		}
		if c == 0 {
			r.cuts(h[hCuts:], extent, first)
		} else if !r.coverBlock(l, h, ref(c), extent, first) {
			return 0, false
		}
		// A bit or a cut stands for blocks of the length that the chain has then.
		length := lengthOf(load(&h[hLength]))
		if lo(load(&h[hCoverage])) != c {
			continue
		}
		if length >= extent {
			return extent, r.ok()
		}
		extent = length
	}
}

// coverBlock is coverage of a chain that has a coverage block.
func (r *Reader) coverBlock(l *Lane, h *header, c ref, extent uint32, first bool) bool {
	b := (*coverBlock)(l.arena.at(c))
	words := lo(load(&b[1]))
	if !r.ok() {
		return false
	}
	if first {
		r.widen(words)
	}
	for i := range min(words, uint32(len(r.next))) {
		r.next[i] = load(b.full(i))
	}
	r.cuts(h[hCuts:], extent, first)
	// Only now: a slot that turns from a bit to a cut may be the last entry.
	size := load(&b[0])
	if !r.ok() {
		return false
	}
	cuts := unsafe.Slice((*uint64)(unsafe.Add(unsafe.Pointer(b), uintptr(coverHead+words)*8)), lo(size))
	r.cuts(cuts, extent, first)
	return true
}

func (r *Reader) cuts(cuts []uint64, extent uint32, first bool) {
	for cuts = markHolders(r.next, cuts, extent); len(cuts) > 0; cuts = markHolders(r.next, cuts[1:], extent) {
		switch e := load(&cuts[0]); {
		case lo(e) == 0:
		case lo(e) < extent:
			r.part = append(r.part, e)
		default:
			w := hi(e) / 64
			if int(w) >= len(r.next) {
				if !first {
					continue // nobody above has so high a number
				}
				if !r.ok() {
					return
				}
				r.widen(w + 1)
			}
			r.next[w] |= 1 << (hi(e) % 64)
		}
	}
}

// markHolders is the common case of cuts, in a loop without calls: it adds slots that hold the
// extent to set. It returns the cuts from the first one that needs more than that.
//
//go:noinline
func markHolders(set, cuts []uint64, extent uint32) []uint64 {
	for i := range cuts {
		e := load(&cuts[i])
		if lo(e) == 0 {
			continue
		}
		w := int(hi(e) / 64)
		if lo(e) < extent || w >= len(set) {
			return cuts[i:]
		}
		set[w] |= 1 << (hi(e) % 64)
	}
	return nil
}

// widen makes next cover more slots. A query looks at no more words than the highest
// slot of the first chain needs.
func (r *Reader) widen(words uint32) {
	n, had := int(words), len(r.next)
	switch {
	case n <= had:
	case n <= cap(r.next):
		r.next = r.next[:n]
		clear(r.next[had:])
	default:
		r.next = append(r.next, make([]uint64, n-had)...)
	}
}
