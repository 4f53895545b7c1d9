package tree

import (
	"github.com/kvcluster/kvcluster/indexer"
)

// Explain implements indexer.Reader. The result is exact while the slot does not change. Otherwise each block
// may show its state before or after a concurrent frame.
func (r *Reader) Explain(q indexer.Query, s indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	at := len(dst)
	dst = append(dst, make([]indexer.BlockState, len(q.Locals))...)
	out := dst[at:]
	own := r.lanes[laneOf(q.Group, q.Partition, s, len(r.lanes))]
	r.explainLane(own, q, s, out)
	for _, l := range r.lanes {
		if l == own {
			continue
		}
		r.states = append(r.states[:0], out...)
		r.explainLane(l, q, s, r.states)
		for i, state := range r.states {
			out[i].Known = out[i].Known || state.Known
		}
	}
	return dst
}

func (r *Reader) explainLane(l *Lane, q indexer.Query, s indexer.Slot, out []indexer.BlockState) {
	for {
		clear(out)
		r.enter(l)
		r.explain(l, q, uint32(s), out)
		if r.leave() {
			return
		}
	}
}

// trail maps each chain version on a query's path, live or archived, to the part of the query that it
// matches.
type trail map[chainVersion]extent

type chainVersion struct {
	chain   ref
	version uint32
}

// extent means that the first n blocks of a chain match the query from its block base on.
type extent struct{ base, n uint32 }

// explain fills out from one lane. It returns early if the pin is revoked.
func (r *Reader) explain(l *Lane, q indexer.Query, s uint32, out []indexer.BlockState) {
	on := trail{}
	if !r.explainLive(l, q, s, out, on) || !r.followHistory(l, q, on) {
		return
	}
	l.eachEviction(s, func(chain ref, version, from, to uint32) {
		e := on[chainVersion{chain, version}]
		for i := from; i < min(to, e.n); i++ {
			b := &out[e.base+i]
			b.Evicted = b.Tiers == 0
		}
	})
}

// explainLive follows the query through the live tree, records the slot's tiers in out, and adds the chains to
// on. It returns false if the pin is revoked.
func (r *Reader) explainLive(l *Lane, q indexer.Query, s uint32, out []indexer.BlockState, on trail) bool {
	c, ok := r.root(l, q.Group, q.Partition, q.Anchor)
	if c == 0 || !ok {
		return ok
	}
	on[chainVersion{c, hi(load(&l.arena.header(c)[hLength]))}] = extent{}
	fork, base := uint32(0), uint32(0)
	for locals := q.Locals; len(locals) > 0; locals = q.Locals[base:] {
		child, n, version, ok := r.child(l, c, fork, locals, l.childHash(c, fork, locals[0]))
		if !ok {
			return false
		}
		if child == 0 {
			break
		}
		if !r.explainChain(l, child, s, out[base:int(base)+n]) {
			return false
		}
		on[chainVersion{child, version}] = extent{base, uint32(n)}
		base += uint32(n)
		c, fork = child, uint32(n)
	}
	return r.ok()
}

// followHistory adds the archived chains on the query's path to on. It returns false if the pin is revoked.
func (r *Reader) followHistory(l *Lane, q indexer.Query, on trail) bool {
	return r.eachHistoryEntry(l, func(w []uint64) bool {
		self, above := chainVersion{ref(w[0]), hi(w[0])}, chainVersion{ref(w[1]), hi(w[1])}
		fork, kind, blocks := uint32(uint16(w[2])), uint32(w[2]>>32), w[historyHead:]
		if kind == kindRoot {
			if w[1] == pack(uint32(q.Group), uint32(q.Partition)) && blocks[0] == q.Anchor {
				on[self] = extent{}
			}
			return r.ok()
		}
		e, ok := on[above]
		if !ok {
			return r.ok()
		}
		same := extent{e.base + fork, 0}
		if kind == kindTail {
			same = extent{e.base, min(e.n, fork)}
		}
		if fork <= e.n {
			same.n += uint32(commonPrefix(blocks, q.Locals[e.base+fork:]))
		}
		if same.n > 0 {
			on[self] = same
		}
		return r.ok()
	})
}

// explainChain records the tiers in which slot s holds the first len(out) blocks of chain c.
func (r *Reader) explainChain(l *Lane, c ref, s uint32, out []indexer.BlockState) bool {
	h := l.arena.header(c)
	set := func(from, to uint32, t indexer.Tier) {
		for i := from; i < min(to, uint32(len(out))); i++ {
			out[i].Tiers |= t.Mask()
		}
	}
	for i := range out {
		out[i].Known = true
	}
	n, ok := r.coverage(l, h, uint32(len(out)), true)
	if !ok {
		return false
	}
	if int(s/64) < len(r.next) && r.next[s/64]>>(s%64)&1 != 0 {
		set(0, n, indexer.Device)
	}
	if r.short.Has(indexer.Slot(s)) {
		set(0, r.shortCut, indexer.Device)
	}
	for _, e := range r.part {
		if hi(e) == s {
			set(0, lo(e), indexer.Device)
		}
	}
	setAll := func(spans spanList, t indexer.Tier) {
		for _, sp := range spans {
			set(sp.from(), sp.to(), t)
		}
	}
	rows, _ := r.islandRows(l, c)
	for i := range rows {
		if e := load(&rows[i]); hi(e) == s {
			islands, _ := r.islands(l, lo(e))
			setAll(islands, indexer.Device)
		}
	}
	rows, _ = r.tierRows(l, h)
	for i := range rows {
		if e := load(&rows[i]); lo(e) != 0 && hi(e) == s {
			record, ok := r.tierRecord(l, ref(e))
			for t := indexer.Host; ok && t < indexer.NumTiers; t++ {
				setAll(record.next(), t)
			}
		}
	}
	return r.ok()
}
