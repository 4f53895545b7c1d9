package tree

import (
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// Coverage in the lower tiers is stored separately from the device tier, and takes no memory until it is used.
// The chain's header refers to a rowList whose values are refs of tier records. A published record is
// immutable, and rows may share it (tierrecords.go):
//
//	0  number of host spans (16) | disk spans (16) | external spans (16) | 0 (16)
//	1  the spans of the three tiers, each tier sorted, 4 bytes per span
//
// Readers need no lock, because rows do not move within a list and a larger list is published with one store.
const tierHead = 2 // size of word 0, measured in spans

func tierUnits(spans uint32) uint32 { return (tierHead + spans + 3) / 4 }

func (l *Lane) tierRows(h *header) []uint64 {
	if r := h.tiers(); r != 0 {
		return l.rowList(r).rows()
	}
	return nil
}

// tierSpans returns the spans of one tier in a record, without copying.
func (l *Lane) tierSpans(record ref, t indexer.Tier) []span {
	w := *l.arena.word(record, 0)
	from, n := uint32(0), uint32(0)
	for i := indexer.Host; i <= t; i++ {
		from += n
		n = uint32(uint16(w >> (16 * (i - indexer.Host))))
	}
	return unsafe.Slice((*span)(unsafe.Add(l.arena.at(record), (tierHead+from)*4)), n)
}

func spanCount(w uint64) uint32 {
	return uint32(uint16(w)) + uint32(uint16(w>>16)) + uint32(uint16(w>>32))
}

// coverTier records one more name of the slot on [from, to) in a lower tier.
func (l *Lane) coverTier(c *replicaRecord, chain ref, tier indexer.Tier, from, to uint32) {
	h, side := l.arena.header(chain), l.arena.side(chain)
	spans, row := l.getTiers(h, c.slot())
	l.hold(h, side, tier, from, to)
	for _, sp := range spans[tier] {
		if f, t := max(from, sp.from()), min(to, sp.to()); f < t {
			l.addAlias(c, side, tier, f, t)
			l.release(h, side, tier, f, t)
		}
	}
	spans[tier] = addSpan(spans[tier], from, to)
	l.putTiers(h, row, c.slot())
	if side.covered() < h.length() {
		l.recount(chain)
	}
}

// uncoverTier removes [from, to) from the slot's coverage in a lower tier. The slot must hold the whole range.
func (l *Lane) uncoverTier(c *replicaRecord, chain ref, tier indexer.Tier, from, to uint32) {
	h := l.arena.header(chain)
	spans, row := l.getTiers(h, c.slot())
	l.release(h, l.arena.side(chain), tier, from, to)
	spans[tier] = cutSpan(spans[tier], from, to)
	l.putTiers(h, row, c.slot())
}

// getTiers copies the slot's lower-tier spans to tierScratch, where the caller edits them before putTiers. row
// is the slot's row, or -1.
func (l *Lane) getTiers(h *header, s uint32) (spans *[indexer.NumTiers][]span, row int) {
	row = l.findRow(h.tiers(), s)
	for t := indexer.Host; t < indexer.NumTiers; t++ {
		l.tierScratch[t] = l.tierScratch[t][:0]
		if row >= 0 {
			l.tierScratch[t] = append(l.tierScratch[t], l.tierSpans(ref(l.tierRows(h)[row]), t)...)
		}
	}
	return &l.tierScratch, row
}

// putTiers publishes tierScratch as the slot's new record, and retires the old one.
func (l *Lane) putTiers(h *header, row int, s uint32) {
	spans, list := &l.tierScratch, h.tiers()
	old := ref(0)
	if row >= 0 {
		old = ref(l.rowList(list).rows()[row])
	}
	shares := l.sharesRecords(list)
	anySpans := len(spans[indexer.Host])+len(spans[indexer.Disk])+len(spans[indexer.External]) > 0
	next := list
	switch {
	case anySpans && shares:
		next = l.setRow(list, row, s, uint32(l.sharedTierRecord(spans)), forTiers)
	case anySpans:
		next = l.setRow(list, row, s, uint32(l.newTierRecord(spans)), forTiers)
	case row >= 0:
		next = l.deleteRow(list, row, forTiers)
	}
	if next != list {
		store(&h[hContent], pack(uint32(h.content()), uint32(next)))
	}
	if old != 0 {
		l.releaseTierRecord(old, shares)
	}
}
