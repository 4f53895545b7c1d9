package tree

import (
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// clearReplica removes all of a replica's blocks from the tiers in m. The cost is proportional to the size of
// the replica. The first piece found in a chain removes the slot from that whole chain, so many small runs in
// one chain change its coverage only once.
func (l *Lane) clearReplica(t *tree, c *replicaRecord, m indexer.TierMask) {
	l.finishDumps(t, c.slot())
	if c.liveRuns() == 0 {
		return
	}
	l.drops.begin(c.slot())
	defer l.drops.end()
	for k := range hi(c[1]) {
		l.prefetchForClear(c, k)
		l.steps++
		for i := range uint32(chunkRuns) {
			if *l.arena.word(ref(c[1]), int(k)) == 0 {
				break
			}
			run := k*chunkRuns + i
			if p := l.findRun(c, run); p != nil {
				l.clearRun(c, run, p, m)
			}
			if c.liveRuns() == 0 {
				return
			}
		}
	}
}

// prefetchForClear prefetches the memory needed to clear the chunks after chunk k. Without it, each run in a
// separate chain would cost several dependent cache misses. The prefetch is a pipeline of three stages, one
// chunk apart: header and side record, then content and siblings, then the child table bucket. It may read
// chains that this clear has already freed, which is safe (see clearChain).
func (l *Lane) prefetchForClear(c *replicaRecord, k uint32) {
	runs := func(k uint32) []piece {
		if k >= hi(c[1]) {
			return nil
		}
		chunk := ref(*l.arena.word(ref(c[1]), int(k)))
		if chunk == 0 {
			return nil
		}
		return unsafe.Slice((*piece)(l.arena.at(chunk)), chunkRuns)
	}
	for _, p := range runs(k + 3) {
		if p[1] != 0 && !p.isList() {
			prefetch(l.arena.at(p.chain()), 1)
			prefetch(unsafe.Pointer(l.arena.side(p.chain())), 1)
		}
	}
	for _, p := range runs(k + 2) {
		if p[1] != 0 && !p.isList() {
			h, side := l.arena.header(p.chain()), l.arena.side(p.chain())
			prefetch(l.arena.at(h.content()), 1)
			prefetch(unsafe.Pointer(l.arena.side(side.nextSibling())), 1)
			prefetch(unsafe.Pointer(l.arena.side(side.prevSibling())), 1)
		}
	}
	for _, p := range runs(k + 1) {
		if p[1] != 0 && !p.isList() {
			h := l.arena.header(p.chain())
			table, _, b := l.children.home(l.childHash(h.parent(), h.fork(), *l.arena.word(h.content(), 0)))
			prefetch(l.arena.at(table+ref(b*bucketUnits)), 1)
		}
	}
}

func (l *Lane) clearRun(c *replicaRecord, run uint32, p *piece, m indexer.TierMask) {
	out := l.scratch[:0]
	l.steps += uint64(len(l.pieces(p)))
	for _, q := range l.pieces(p) {
		if q.tiers()&m != 0 {
			l.clearChain(c, q.chain(), m)
		}
		if left := q.tiers() &^ m; left != 0 {
			out = l.putPiece(out, q.withTiers(left))
		}
	}
	l.scratch = out
	l.replacePieces(c, run, p, out)
}

// clearChain removes all of the slot's coverage in the tiers m from a chain. An earlier piece may already have
// caused the chain to be freed. Its header is then still readable and has length 0, because no memory is
// reclaimed during a clear.
func (l *Lane) clearChain(c *replicaRecord, chain ref, m indexer.TierMask) {
	h := l.arena.header(chain)
	if h.length() == 0 {
		return
	}
	l.drops.addChain(chain)
	side, s := l.arena.side(chain), c.slot()
	changed := false
	if c[3] != 0 {
		l.clearAliases(c, side, m)
	}
	if m.Has(indexer.Device) {
		if cut, entry := l.deviceCut(h, s); cut > 0 {
			l.release(h, side, indexer.Device, 0, cut)
			l.setCut(h, s, 0, cut, entry)
			changed = true
		}
		if side.islands() != 0 {
			spans, row := l.getIslands(l.spans[:0], side.islands(), s)
			for _, sp := range spans {
				l.release(h, side, indexer.Device, sp.from(), sp.to())
			}
			if l.spans = spans[:0]; row >= 0 {
				l.putIslands(side, row, s, nil)
				changed = true
			}
		}
	}
	if h.tiers() != 0 && m != indexer.Device.Mask() {
		changed = l.clearLowerTiers(h, side, s, m) || changed
	}
	if changed {
		l.settle(chain)
	}
}

// clearLowerTiers is the part of clearChain that handles the lower tiers.
func (l *Lane) clearLowerTiers(h *header, side *sideRecord, s uint32, m indexer.TierMask) (changed bool) {
	spans, row := l.getTiers(h, s)
	for t := indexer.Host; t < indexer.NumTiers; t++ {
		if !m.Has(t) || len(spans[t]) == 0 {
			continue
		}
		for _, sp := range spans[t] {
			l.release(h, side, t, sp.from(), sp.to())
		}
		spans[t], changed = spans[t][:0], true
	}
	if changed {
		l.putTiers(h, row, s)
	}
	return changed
}

// clearAliases removes the slot's aliases in the tiers m.
func (l *Lane) clearAliases(c *replicaRecord, side *sideRecord, m indexer.TierMask) {
	row := l.findRow(side.aliases(), c.slot())
	if row < 0 {
		return
	}
	var left []aliasEntry
	for _, e := range l.aliasBlock(ref(lo(l.rowList(side.aliases()).rows()[row]))) {
		if !m.Has(e.tier()) {
			left = append(left, e)
		}
	}
	l.putAlias(c, side, left)
}
