package search

import (
	"encoding/binary"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// This file has a second encoder, which takes a row for each slot. It can also write invalid responses.

// rowResponse is a readResponse whose slots are in lists.
type rowResponse struct {
	readResponse
	unreadable []indexer.Slot
	scores     reference.Result
}

func (a *readResponse) inRows() *rowResponse {
	rows := &rowResponse{readResponse: *a, unreadable: slices.Collect(a.unreadable.All)}
	rows.scores = reference.Expand(&a.scores)
	return rows
}

func (a *rowResponse) inSets() *readResponse {
	sets := a.readResponse
	sets.unreadable = nil
	for _, slot := range a.unreadable {
		sets.unreadable.Add(slot)
	}
	sets.scores = indexer.Sets{}
	a.scores.Collect(&sets.scores)
	return &sets
}

func (a *rowResponse) encode(k kind) []byte {
	b := appendResponse(nil, k, a.inSets())
	if a.status != statusOK || k != kindScore {
		return b
	}
	const headWords = 3
	b = appendSlots(b[:8*headWords], a.unreadable)
	var mixed []reference.TierRow
	for _, row := range a.scores.Mixed {
		mixed = append(mixed, reference.TierRow{Slot: row.Slot, Depth: cells{row.Length, row.Device, row.Host, row.Lower}})
	}
	b = appendScores(b, a.scores.Rows)
	for _, table := range [][]reference.TierRow{a.scores.Tiers, a.scores.Own, mixed} {
		b = appendRowTable(b, table, new([]indexer.Slot))
	}
	return b
}

// appendScores encodes the rows that have the most common depth as a slot set, and the others as a list.
func appendScores(b []byte, rows []reference.Row) []byte {
	common := commonDepth(rows)
	shared := 0
	top := indexer.Slot(0)
	for _, r := range rows {
		if r.Depth == common {
			shared++
			top = max(top, r.Slot)
		}
	}
	b = appendWords(b, uint64(common)|uint64(len(rows)-shared)<<32, 0)
	b, width := appendSetHead(b, shared, top)
	at := len(b)
	b = appendZeros(b, 8*width)
	for _, r := range rows {
		if r.Depth == common && width > 0 {
			setBit(b[at:], r.Slot)
		} else if r.Depth == common {
			b = binary.LittleEndian.AppendUint32(b, uint32(r.Slot))
		}
	}
	b = appendZeros(b, -(len(b)-at)&7)
	for _, r := range rows {
		if r.Depth != common {
			b = appendWords(b, uint64(r.Slot)|uint64(r.Depth)<<32)
		}
	}
	return b
}

// commonDepth returns the majority depth (Boyer-Moore vote), or an arbitrary row's if there is no majority.
func commonDepth(rows []reference.Row) (d uint32) {
	votes := 0
	for _, r := range rows {
		switch {
		case votes == 0:
			d = r.Depth
			votes = 1
		case r.Depth == d:
			votes++
		default:
			votes--
		}
	}
	return d
}

// appendRowTable encodes the rows that have the most common figures as a slot set, and the others as a list. Under
// one system prompt, most workers have equal rows. shared is scratch space.
func appendRowTable(b []byte, rows []reference.TierRow, shared *[]indexer.Slot) []byte {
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
	b = appendSlots(appendCells(b, common), *shared)
	for i := range rows {
		if rows[i].Depth != common {
			b = appendCells(appendWords(b, uint64(rows[i].Slot)), rows[i].Depth)
		}
	}
	return b
}

// commonCells is commonDepth for a table.
func commonCells(rows []reference.TierRow) (common cells) {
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

// appendSetHead appends the header for a set of n slots, of which top is the highest. It selects the
// shorter encoding and returns the bitmap's width in words, or 0 for a list.
func appendSetHead(b []byte, n int, top indexer.Slot) (_ []byte, width int) {
	width = int(top)/64 + 1
	if n == 0 || (n+1)/2 < width {
		width = 0
	}
	return appendWords(b, uint64(n)|uint64(width)<<32), width
}

// appendSlots appends a set of slots.
func appendSlots(b []byte, slots []indexer.Slot) []byte {
	var top indexer.Slot
	for _, s := range slots {
		top = max(top, s)
	}
	b, width := appendSetHead(b, len(slots), top)
	at := len(b)
	if width > 0 {
		b = appendZeros(b, 8*width)
		for _, s := range slots {
			setBit(b[at:], s)
		}
		return b
	}
	for _, s := range slots {
		b = binary.LittleEndian.AppendUint32(b, uint32(s))
	}
	return appendZeros(b, -(len(b)-at)&7)
}

func appendZeros(b []byte, n int) []byte {
	b = slices.Grow(b, n)
	b = b[:len(b)+n]
	clear(b[len(b)-n:])
	return b
}

// setBit sets bit s of little-endian words.
func setBit(b []byte, s indexer.Slot) { b[s/8] |= 1 << (s % 8) }
