package search

import (
	"encoding/binary"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The flags of a kindScore request. Its indexer.Details are above them.
const (
	flagSequence = 1 << iota
	flagHybrid
	detailsShift = iota
)

func (q *readRequest) scoreFlags() (flags uint16) {
	if q.sequence {
		flags |= flagSequence
	}
	if q.traits.Hybrid {
		flags |= flagHybrid
	}
	return flags | uint16(q.details)<<detailsShift
}

// decodeScore takes the flags of a kindScore request, and its traits from the place of the anchor. It reports
// whether all flags are known.
func (q *readRequest) decodeScore(flags uint16) bool {
	q.sequence = flags&flagSequence != 0
	q.traits = indexer.Traits{Hybrid: flags&flagHybrid != 0, Chunk: uint32(q.query.Anchor), MinLoad: uint32(q.query.Anchor >> 32)}
	q.details = indexer.Details(flags >> detailsShift)
	q.query.Anchor = 0
	return flags>>detailsShift <= uint16(indexer.AllDetails)
}

// cells are the four figures of a row in the tables Tiers, Own and Mixed.
type cells = [indexer.NumTiers]uint32

// appendResult encodes the response to a kindScore request.
func appendResult(b []byte, a *readResponse) []byte {
	b = appendScores(b, &indexer.Scores{Rows: a.scores.Rows})
	b = appendTable(b, a.scores.Tiers, &a.slots)
	b = appendTable(b, a.scores.Own, &a.slots)
	a.table = a.table[:0]
	for _, row := range a.scores.Mixed {
		a.table = append(a.table, indexer.TierRow{Slot: row.Slot, Depth: cells{row.Length, row.Device, row.Host, row.Lower}})
	}
	return appendTable(b, a.table, &a.slots)
}

// appendTable encodes the rows that have the most common figures as a slot set, and the others as a list. Under
// one system prompt, most workers have equal rows. shared is scratch space.
func appendTable(b []byte, rows []indexer.TierRow, shared *[]indexer.Slot) []byte {
	b = appendWords(b, uint64(len(rows)))
	if len(rows) == 0 {
		return b
	}
	common := commonCells(rows)
	*shared = (*shared)[:0]
	for i := range rows {
		if rows[i].Depth == common {
			*shared = append(*shared, rows[i].Slot)
		}
	}
	b = appendSet(appendCells(b, common), *shared)
	for i := range rows {
		if rows[i].Depth != common {
			b = appendCells(appendWords(b, uint64(rows[i].Slot)), rows[i].Depth)
		}
	}
	return b
}

func appendCells(b []byte, c cells) []byte {
	for _, n := range c {
		b = binary.LittleEndian.AppendUint32(b, n)
	}
	return b
}

// commonCells is commonDepth for a table.
func commonCells(rows []indexer.TierRow) (common cells) {
	votes := 0
	for i := range rows {
		switch {
		case votes == 0:
			common = rows[i].Depth
			votes = 1
		case rows[i].Depth == common:
			votes++
		default:
			votes--
		}
	}
	return common
}

// result decodes the response to a kindScore request. No figure may exceed the length of the query.
func (r *decoder) result(q *readRequest, a *readResponse, seen *bitSet) {
	r.scores(q, a, seen)
	r.bad = r.bad || len(a.scores.Tiers) > 0
	blocks := uint32(len(q.query.Locals))
	a.scores.Tiers = r.table(a.scores.Tiers[:0], &a.slots, seen, func(c cells) bool {
		cumulative := c[0] <= c[1] && c[1] <= c[2] && c[2] <= c[3]
		return cumulative && c[3] <= blocks
	})
	a.scores.Own = r.table(a.scores.Own, &a.slots, seen, func(c cells) bool { return max(c[0], c[1], c[2], c[3]) <= blocks })
	a.table = r.table(a.table[:0], &a.slots, seen, func(c cells) bool { return max(c[1], c[2], c[3]) <= c[0] && c[0] <= blocks })
	for _, row := range a.table {
		p := indexer.Prefix{Length: row.Depth[0], Device: row.Depth[1], Host: row.Depth[2], Lower: row.Depth[3]}
		a.scores.Mixed = append(a.scores.Mixed, indexer.PrefixRow{Slot: row.Slot, Prefix: p})
	}
}

// table decodes what appendTable wrote. It rejects duplicate slots and invalid figures.
func (r *decoder) table(dst []indexer.TierRow, shared *[]indexer.Slot, seen *bitSet, valid func(cells) bool) []indexer.TierRow {
	n := r.word()
	if n == 0 {
		return dst
	}
	seen.reset()
	common := r.cells()
	*shared = r.set((*shared)[:0], seen)
	if n > catalog.MaxSlots || uint64(len(*shared)) > n || !valid(common) {
		r.bad = true
	}
	for _, slot := range *shared {
		dst = append(dst, indexer.TierRow{Slot: slot, Depth: common})
	}
	for i := uint64(len(*shared)); i < n && !r.bad; i++ {
		slot := r.word()
		row := indexer.TierRow{Slot: indexer.Slot(slot), Depth: r.cells()}
		if slot >= catalog.MaxSlots || !seen.add(uint32(slot)) || !valid(row.Depth) {
			r.bad = true
		}
		dst = append(dst, row)
	}
	return dst
}

func (r *decoder) cells() cells {
	low := r.word()
	high := r.word()
	return cells{uint32(low), uint32(low >> 32), uint32(high), uint32(high >> 32)}
}
