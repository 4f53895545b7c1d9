package tree

import "github.com/kvcluster/kvcluster/indexer"

// coverRange records one more name of the slot on [from, from+n) of a chain. Positions that the slot already
// covers get an alias. length is the chain's length.
func (l *Lane) coverRange(c *replicaRecord, chain ref, tier indexer.Tier, from, n, length uint32) {
	if tier != indexer.Device {
		l.coverTier(c, chain, tier, from, from+n)
		return
	}
	h, side := l.arena.header(chain), l.arena.side(chain)
	s, to := c.slot(), from+n
	cut, entry := l.deviceCut(h, s)
	islands := side.islands()
	if islands == 0 && from <= cut {
		if from < cut { // the slot already has names on these positions
			l.addAlias(c, side, indexer.Device, from, min(to, cut))
		}
		if to > cut {
			l.setCut(h, s, to, cut, entry)
			l.hold(h, side, indexer.Device, cut, to)
			l.raise(chain, h, side, to)
		}
		return
	}
	l.coverWithIslands(c, chain, from, to, cut, entry)
}

// coverWithIslands is the slow path of coverRange, for a chain that has islands or a range that creates one.
func (l *Lane) coverWithIslands(c *replicaRecord, chain ref, from, to, cut uint32, entry *uint64) {
	h, side := l.arena.header(chain), l.arena.side(chain)
	s := c.slot()
	spans, row := l.getIslands(l.spans[:0], side.islands(), s)
	l.hold(h, side, indexer.Device, from, to)
	if from < cut {
		n := min(to, cut)
		l.addAlias(c, side, indexer.Device, from, n)
		l.release(h, side, indexer.Device, from, n)
	}
	for _, sp := range spans {
		if f, t := max(from, sp.from()), min(to, sp.to()); f < t {
			l.addAlias(c, side, indexer.Device, f, t)
			l.release(h, side, indexer.Device, f, t)
		}
	}
	if from > cut {
		l.spans = addSpan(spans, from, to)
		l.putIslands(side, row, s, l.spans)
		l.recount(chain)
		return
	}
	next := max(cut, to)
	for len(spans) > 0 && spans[0].from() <= next {
		next = max(next, spans[0].to())
		spans = spans[1:]
	}
	if row >= 0 {
		l.putIslands(side, row, s, spans)
	}
	if next != cut {
		l.setCut(h, s, next, cut, entry)
	}
	l.recount(chain)
}

// uncover removes one name of the slot from [from, to) of a chain. Positions with an alias stay covered.
func (l *Lane) uncover(c *replicaRecord, chain ref, tier indexer.Tier, from, to uint32) {
	l.drops.addChain(chain)
	if c[3] == 0 {
		l.uncoverRange(c, chain, tier, from, to)
		return
	}
	for _, sp := range l.takeAlias(c, l.arena.side(chain), tier, from, to) {
		l.uncoverRange(c, chain, tier, sp.from(), sp.to())
	}
}

// uncoverRange removes the slot's coverage of [from, to), and then trims or frees the chain if possible.
func (l *Lane) uncoverRange(c *replicaRecord, chain ref, tier indexer.Tier, from, to uint32) {
	h := l.arena.header(chain)
	if tier != indexer.Device {
		l.uncoverTier(c, chain, tier, from, to)
		l.settle(chain)
		return
	}
	s := c.slot()
	cut, entry := l.deviceCut(h, s)
	l.release(h, l.arena.side(chain), indexer.Device, from, to)
	if from < cut {
		l.setCut(h, s, from, cut, entry)
		if to >= cut && l.arena.side(chain).islands() == 0 && h.tiers() == 0 {
			l.settleFrom(chain, cut)
			return
		}
	}
	l.splitIslands(chain, s, from, to, cut)
	l.settle(chain)
}

// splitIslands updates the islands of slot s after it lost [from, to). cut is the slot's previous cut. If the
// range ended before that cut, [to, cut) becomes an island. Otherwise the range is removed from the islands.
func (l *Lane) splitIslands(chain ref, s, from, to, cut uint32) {
	side := l.arena.side(chain)
	spans, row := l.getIslands(l.spans[:0], side.islands(), s)
	if to < cut {
		spans = addSpan(spans, to, cut)
	} else {
		spans = cutSpan(spans, from, to)
	}
	l.spans = spans[:0]
	if row >= 0 || len(spans) > 0 {
		l.putIslands(side, row, s, spans)
	}
}
