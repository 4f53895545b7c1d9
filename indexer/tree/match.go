package tree

import (
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// maxAttempts is the number of walks after which MatchSets accepts a result that failed validation. A walk takes
// about a microsecond, so even a second one is rare. Only a slot that drops blocks continuously causes all of
// them.
const maxAttempts = 8

// MatchSets implements indexer.Reader.
func (r *Reader) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	plan := walkPlan{checkpoints: q.Anchor == indexer.HybridAnchor, details: want}
	r.matchLane(r.lanes[0], &q, plan, out)
	for _, l := range r.lanes[1:] { // a slot's replica is in one lane, so rows are disjoint
		r.matchLane(l, &q, plan, &r.result)
		out.Append(&r.result)
	}
	if r.uses != nil && r.uses.wanted.Load() && !q.Unsampled {
		r.offerSample(q, out.Scores)
	}
}

// walkPlan says what a walk computes besides the device scores. The zero value continues them in the lower tiers.
type walkPlan struct {
	checkpoints bool
	details     indexer.Details
}

// matchLane replaces out by the result from one lane. A revoked pin always forces another walk, even after
// maxAttempts.
func (r *Reader) matchLane(l *Lane, q *indexer.Query, plan walkPlan, out *indexer.Sets) {
	for attempt := 1; ; attempt++ {
		out.Reset()
		out.Details = plan.details
		if len(q.Locals) == 0 {
			return
		}
		r.enter(l)
		from := load(&l.drops.now)
		valid := r.walk(l, q, plan, out) && r.validate(l, from, out)
		if r.leave() && (valid || attempt >= maxAttempts) {
			if !valid {
				r.dedupeRows(&out.Scores)
			}
			return
		}
	}
}

// walk appends the result of one attempt to out. It returns false if the pin is revoked.
func (r *Reader) walk(l *Lane, q *indexer.Query, plan walkPlan, out *indexer.Sets) bool {
	lower, ok := r.walkDevice(l, q, &out.Scores)
	r.crowd.found = false
	switch {
	case !ok:
		return false
	case plan.checkpoints:
		return r.findCrowd(l, &out.Scores) && r.walkCheckpoints(l, uint32(len(q.Locals)), out)
	case !lower:
		return true
	case plan.details&indexer.MixedPrefixes != 0: // the slots of a crowd may differ in their islands
		return r.walkTiers(l, out) && r.walkMixed(l, out)
	}
	return r.findCrowd(l, &out.Scores) && r.walkTiers(l, out)
}

// dedupeRows keeps the first row of each slot. A walk that fails validation may have seen a slot twice, if the
// slot dropped and stored blocks meanwhile. Any of its rows meets the contract: each block in it was held at
// some time during the walk, and it includes every block that was held throughout.
func (r *Reader) dedupeRows(out *indexer.Table) {
	var seen indexer.SlotSet = r.next[:0]
	rows := (*out)[:0]
	for _, row := range *out {
		row.Bits &^= seen.Word(row.Word)
		if row.Bits != 0 {
			seen.AddWord(row.Word, row.Bits)
			rows = append(rows, row)
		}
	}
	*out = rows
}

// walkDevice follows the query down the tree, appends the device scores to out, and leaves the path in r.hops. lower
// reports whether the path has coverage in a lower tier, and ok is false if the pin is revoked.
//
// Even without validation, the result is correct for each individual claim. The positions that matched the
// query keep their blocks while the reader is pinned, because a trimmed chain grows only afterwards (see
// trim). Coverage that exists throughout the walk is always found (see coverBlock).
func (r *Reader) walkDevice(l *Lane, q *indexer.Query, out *indexer.Table) (lower, ok bool) {
	r.hops = r.hops[:0]
	r.active = r.active[:0]
	r.start = rootKey{pack(uint32(q.Group), uint32(q.Partition)), q.Anchor}
	var c ref
	locals, base, fork := q.Locals, uint32(0), uint32(0)
	for hash := l.firstHash(r.start, locals[0]); c == 0 || l.arena.header(c).mayHaveChild(hash); {
		child, known, _, ok := r.child(l, c, fork, locals, hash)
		if !ok {
			return false, false
		}
		if child == 0 {
			break
		}
		h := l.arena.header(child)
		if known < len(locals) {
			// Prefetch the next bucket, so that it loads while the coverage is read.
			if hash = l.forkHash(child, uint32(known), locals[known]); h.mayHaveChild(hash) {
				l.prefetchBucket(hash)
			}
		}
		n, left, ok := r.enterChain(l, h, base, uint32(known), out)
		if !ok {
			return false, false
		}
		r.hops = append(r.hops, hop{child, base, n})
		lower = lower || hi(load(&h[hContent])) != 0
		c, fork, base, locals = child, n, base+n, locals[n:]
		if len(locals) == 0 || !left && !lower {
			break
		}
		if int(n) < known { // the tail was trimmed concurrently
			hash = l.forkHash(c, fork, locals[0])
		}
	}
	out.AddSet(r.active, base, base, base, base)
	return lower, true
}

// enterChain advances the walk through the first extent blocks of a chain, which begins at depth base. Active
// slots that hold all of them stay active, and the others get their final score. n is extent, or less if the
// tail was trimmed concurrently. left reports whether any slot is still active, and ok is false if the pin is
// revoked.
func (r *Reader) enterChain(l *Lane, h *header, base, extent uint32, out *indexer.Table) (n uint32, left, ok bool) {
	first := base == 0
	if n, ok = r.coverage(l, h, extent, first); !ok {
		return 0, false, false
	}
	if first {
		return n, r.enterFirstChain(out), true
	}
	ended := r.part[:0]
	for _, e := range r.part {
		w, b := hi(e)/64, uint64(1)<<(hi(e)%64)
		if int(w) < len(r.active) && r.active[w]&^r.next[w]&b != 0 {
			r.active[w] &^= b
			ended = append(ended, e)
		}
	}
	if len(ended) > 0 {
		reportCuts(ended, base, out)
	}
	if len(r.short) > 0 {
		r.short.Keep(r.active)
		r.reportShort(r.next, base, out)
		indexer.SlotSet(r.active).Remove(r.short)
	}
	any := uint64(0)
	for w, set := range r.active {
		stay := set & r.next[w]
		if stay != set {
			out.AddWord(uint32(w), set&^stay, base, base, base, base)
			r.active[w] = stay
		}
		any |= stay
	}
	return n, any != 0, true
}

// enterFirstChain makes the slots in r.next active, and reports whether there are any.
func (r *Reader) enterFirstChain(out *indexer.Table) (left bool) {
	r.active, r.next = r.next, r.active[:0]
	active := indexer.SlotSet(r.active)
	ended := r.part[:0]
	for _, e := range r.part {
		if !active.Has(indexer.Slot(hi(e))) {
			ended = append(ended, e)
		}
	}
	if len(ended) > 0 {
		reportCuts(ended, 0, out)
	}
	if len(r.short) > 0 {
		r.reportShort(active, 0, out)
	}
	return !active.Empty()
}

// reportCuts gives their final score to the slots of some cuts of a chain that begins at depth base. Equal neighbors
// share a row, as with Table.Add, which is too slow for a call per slot.
func reportCuts(cuts []uint64, base uint32, out *indexer.Table) {
	n := len(*out)
	rows := slices.Grow(*out, len(cuts))[:n+len(cuts)]
	var last uint64 // no cut has the length 0
	for _, e := range cuts {
		bit := uint64(1) << (hi(e) % 64)
		key := pack(lo(e), hi(e)/64)
		if key == last {
			rows[n-1].Bits |= bit
			continue
		}
		last = key
		row := &rows[n]
		row.Bits = bit
		row.Word = hi(e) / 64
		depth := base + lo(e)
		row.Depth[0], row.Depth[1], row.Depth[2], row.Depth[3] = depth, depth, depth, depth
		n++
	}
	*out = rows[:n]
}

// reportShort gives their final score to the slots in r.short, and removes those that also hold the whole extent.
func (r *Reader) reportShort(whole indexer.SlotSet, base uint32, out *indexer.Table) {
	r.short.Remove(whole)
	depth := base + r.shortCut
	out.AddSet(r.short, depth, depth, depth, depth)
}

// coverage sets r.next to the slots that hold the first extent blocks of a chain, and r.part and r.short to the
// slots that hold fewer. If the tail was trimmed concurrently, it uses the shorter length and returns it as n;
// no slot held more at that moment. first must be true for the first chain of a walk, which determines the
// width of the bitmap. ok is false if the pin is revoked.
func (r *Reader) coverage(l *Lane, h *header, extent uint32, first bool) (n uint32, ok bool) {
	for {
		r.next = r.next[:0]
		if !first {
			r.widen(uint32(len(r.active)))
		}
		r.part = r.part[:0]
		r.short.Reset()
		c := lo(load(&h[hCoverage]))
		if !r.ok() {
			return 0, false
		}
		if c == 0 {
			r.cuts(h[hCuts:], extent, first)
		} else if !r.coverBlock(l, h, ref(c), extent, first) {
			return 0, false
		}
		// Load the length after the coverage, because a bit or cut refers to the chain's length at that time.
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

// coverBlock reads the bits and cuts of a chain that has a coverage block.
func (r *Reader) coverBlock(l *Lane, h *header, c ref, extent uint32, first bool) bool {
	b := (*coverBlock)(l.arena.at(c))
	words := lo(load(&b[1]))
	if !r.ok() {
		return false
	}
	if first {
		r.next = slices.Grow(r.next, int(words))[:words]
	}
	for i := range min(words, uint32(len(r.next))) {
		r.next[i] = load(b.full(i))
	}
	if load(&h[hCuts])|load(&h[hCuts+1])|load(&h[hCuts+2])|load(&h[hCuts+3]) != 0 {
		r.cuts(h[hCuts:], extent, first)
	}
	// Load the entry count after the bits: a slot whose bit was just converted to a cut may be a new last entry.
	size := load(&b[0])
	if !r.ok() {
		return false
	}
	cuts := unsafe.Slice((*uint64)(unsafe.Add(unsafe.Pointer(b), uintptr(coverHead+words)*8)), lo(size))
	if len(cuts) >= minCrowd {
		cuts = r.takeShort(cuts, extent)
	}
	if len(cuts) > 0 {
		r.cuts(cuts, extent, first)
	}
	return true
}

// takeShort moves the slots with the usual cut to r.short if it ends within the extent, and returns the other cuts.
func (r *Reader) takeShort(cuts []uint64, extent uint32) []uint64 {
	r.shortCut = usualValue(cuts)
	if r.shortCut == 0 || r.shortCut >= extent {
		return cuts
	}
	r.otherCuts = r.splitRows(cuts, r.shortCut, &r.short, r.otherCuts[:0])
	return r.otherCuts
}

// cuts adds each slot in a list of cuts to r.next if it holds the extent, and otherwise to r.part.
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
					continue // no active slot has such a high number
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

// markHolders is the call-free fast path of Reader.cuts. Each cut packs a slot and its held length. markHolders
// sets the slot's bit if that length reaches extent, and skips zero lengths. It returns the cuts from the first
// that is shorter or whose slot does not fit in set.
//
//go:noinline
func markHolders(set, cuts []uint64, extent uint32) []uint64 {
	for i := range cuts {
		e := load(&cuts[i])
		live := liveMask(e)
		slot := hi(e) & live
		if lo(e) < extent&live || uint(slot/64) >= uint(len(set)) {
			return cuts[i:]
		}
		set[slot/64] |= uint64(live&1) << (slot % 64)
	}
	return nil
}

// liveMask returns 0 for a free cut or row, and otherwise all ones. Moves and churn leave free entries at random places,
// where a branch would be mispredicted.
func liveMask(e uint64) uint32 { return uint32(-int64(lo(e)) >> 63) }

// widen extends r.next with zeros to at least the given number of words. A walk uses only as many words as the
// highest slot in its first chain needs.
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
