package search

import (
	"encoding/binary"
	"fmt"
	"slices"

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

// A kindScore request lists the slots of its selection, each with its role.
const (
	roleCandidate = iota
	roleExcept
)

func appendSelected(b []byte, slots []indexer.Slot, role uint64) []byte {
	for _, slot := range slots {
		b = binary.LittleEndian.AppendUint64(b, uint64(slot)|role<<32)
	}
	return b
}

// decodeSelected adds the slots that appendSelected wrote to q's selection.
func (q *readRequest) decodeSelected(b []byte) error {
	for i := range len(b) / 8 {
		w := word(b, i)
		slot := indexer.Slot(w)
		switch role := w >> 32; {
		case slot >= catalog.MaxSlots:
			return fmt.Errorf("%w: slot %d", errWire, slot)
		case role == roleCandidate:
			q.selection.Slots = append(q.selection.Slots, slot)
		case role == roleExcept:
			q.selection.Except = append(q.selection.Except, slot)
		default:
			return fmt.Errorf("%w: unknown role of a selected slot", errWire)
		}
	}
	return nil
}

// cells are the four figures of a row of an indexer.Table.
type cells = [indexer.NumTiers]uint32

// appendResult encodes the response to a kindScore request.
func appendResult(b []byte, a *readResponse) []byte {
	b = appendDeviceScores(b, a)
	b = appendTable(b, a.lowerTiers(), &a.slots)
	b = appendTable(b, a.scores.Own, &a.slots)
	return appendTable(b, a.scores.Mixed, &a.slots)
}

// lowerTiers returns, in a.table, the scores that lower tiers extend.
func (a *readResponse) lowerTiers() indexer.Table {
	a.table = a.table[:0]
	for i := range a.scores.Scores {
		if row := &a.scores.Scores[i]; row.HasLowerTiers() {
			a.table = append(a.table, *row)
		}
	}
	return a.table
}

// appendDeviceScores encodes the slots that have the most common device score as a set, and the others as a list.
func appendDeviceScores(b []byte, a *readResponse) []byte {
	a.table = a.table[:0]
	for i := range a.scores.Scores {
		if row := &a.scores.Scores[i]; row.Depth[indexer.Device] > 0 {
			a.table.AddWord(row.Word, row.Bits, row.Depth[indexer.Device], 0, 0, 0)
		}
	}
	common := a.table.Common(&a.slots)[indexer.Device]
	others := a.table.Len() - a.slots.Len()
	b = appendWords(b, uint64(common)|uint64(others)<<32, 0)
	b = slices.Grow(appendSet(b, a.slots), 8*others)
	for i := range a.table {
		if depth := a.table[i].Depth[indexer.Device]; depth != common {
			for slot := range a.table[i].Slots {
				b = binary.LittleEndian.AppendUint64(b, uint64(slot)|uint64(depth)<<32)
			}
		}
	}
	return b
}

// appendTable encodes the slots that have the most common figures as a set, and the others as a list. shared is
// scratch space.
func appendTable(b []byte, t indexer.Table, shared *indexer.SlotSet) []byte {
	b = appendWords(b, uint64(t.Len()))
	if len(t) == 0 {
		return b
	}
	common := t.Common(shared)
	b = appendSet(appendCells(b, common), *shared)
	for i := range t {
		if t[i].Depth != common {
			for slot := range t[i].Slots {
				b = appendCells(appendWords(b, uint64(slot)), t[i].Depth)
			}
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

// result decodes the response to a kindScore request. No figure may exceed the length of the query.
func (r *decoder) result(q *readRequest, a *readResponse) {
	blocks := uint32(len(q.query.Locals))
	r.deviceScores(blocks, a)
	r.table(&a.table, &a.slots, func(c cells) bool { return isTierWalk(c, blocks) })
	a.takeLowerTiers()
	r.table(&a.scores.Own, &a.slots, func(c cells) bool { return max(c[0], c[1], c[2], c[3]) <= blocks })
	r.table(&a.scores.Mixed, &a.slots, func(c cells) bool { return max(c[1], c[2], c[3]) <= c[0] && c[0] <= blocks })
}

func isTierWalk(c cells, blocks uint32) bool {
	cumulative := c[0] <= c[1] && c[1] <= c[2] && c[2] <= c[3]
	return cumulative && 0 < c[3] && c[3] <= blocks
}

// takeLowerTiers replaces the device scores of the slots in a.slots by their rows in a.table.
func (a *readResponse) takeLowerTiers() {
	if len(a.table) > 0 {
		a.scores.Scores.Remove(a.slots)
		a.scores.Scores = append(a.scores.Scores, a.table...)
	}
}

// deviceScores decodes what appendDeviceScores wrote. It rejects duplicate slots and depths beyond the query.
func (r *decoder) deviceScores(blocks uint32, a *readResponse) {
	head := r.word()
	if unused := r.word(); unused != 0 {
		r.bad = true
	}
	common := uint32(head)
	r.set(&a.slots)
	if !a.slots.Empty() && (common == 0 || common > blocks) {
		r.bad = true
	}
	a.scores.Scores.AddSet(a.slots, common, common, common, common)
	for body := r.take(head >> 32); len(body) > 0 && !r.bad; body = body[8:] {
		w := word(body, 0)
		d := uint32(w >> 32)
		r.bad = d == 0 || d > blocks
		r.addNew(&a.slots, uint64(uint32(w)))
		a.scores.Scores.Add(indexer.Slot(w), d, d, d, d)
	}
}

// table replaces dst by what appendTable wrote, and slots by its slots. It rejects duplicate slots and invalid figures.
func (r *decoder) table(dst *indexer.Table, slots *indexer.SlotSet, valid func(cells) bool) {
	*dst = (*dst)[:0]
	slots.Reset()
	n := r.word()
	if n == 0 {
		return
	}
	c := r.cells()
	r.set(slots)
	shared := uint64(slots.Len())
	if n > catalog.MaxSlots || shared > n || !valid(c) {
		r.bad = true
	}
	dst.AddSet(*slots, c[0], c[1], c[2], c[3])
	for i := shared; i < n && !r.bad; i++ {
		slot := r.word()
		c = r.cells()
		r.bad = r.bad || !valid(c)
		r.addNew(slots, slot)
		dst.Add(indexer.Slot(slot), c[0], c[1], c[2], c[3])
	}
}

func (r *decoder) cells() cells {
	low := r.word()
	high := r.word()
	return cells{uint32(low), uint32(low >> 32), uint32(high), uint32(high >> 32)}
}
