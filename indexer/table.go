package indexer

import "math/bits"

// SetRow gives the same figures to some of 64 consecutive slots.
type SetRow struct {
	Bits  uint64 // bit b stands for slot 64*Word + b; never 0
	Word  uint32
	Depth [NumTiers]uint32
}

// Slots yields the row's slots in ascending order.
func (r *SetRow) Slots(yield func(Slot) bool) {
	for word := r.Bits; word != 0; word &= word - 1 {
		if !yield(Slot(64*r.Word) + Slot(bits.TrailingZeros64(word))) {
			return
		}
	}
}

// Table gives figures to slots, in no particular order. Its size is one row for each slot at worst, and one for 64
// slots if they have equal figures, as they do below a shared system prompt.
type Table []SetRow

// AddWord gives figures to some of the slots from 64*word on. set must not be 0.
func (t *Table) AddWord(word uint32, set uint64, a, b, c, d uint32) {
	// The fields are written in place, because copying a struct right after it was built stalls the CPU.
	*t = append(*t, SetRow{})
	row := &(*t)[len(*t)-1]
	row.Bits = set
	row.Word = word
	row.Depth[0] = a
	row.Depth[1] = b
	row.Depth[2] = c
	row.Depth[3] = d
}

// Add gives figures to one slot. It extends the last row if it can.
func (t *Table) Add(slot Slot, a, b, c, d uint32) {
	word := uint32(slot / 64)
	bit := uint64(1) << (slot % 64)
	if n := len(*t); n > 0 {
		last := &(*t)[n-1]
		differs := (last.Depth[0] ^ a) | (last.Depth[1] ^ b) | (last.Depth[2] ^ c) | (last.Depth[3] ^ d)
		if last.Word == word && differs == 0 {
			last.Bits |= bit
			return
		}
	}
	t.AddWord(word, bit, a, b, c, d)
}

// MayJoin is false if Add would not extend the last row by a slot in this word whose first figure is a. Unlike Add, it and
// AddWord are inlined.
func (t Table) MayJoin(word, a uint32) bool {
	n := len(t)
	return n > 0 && t[n-1].Depth[0] == a && t[n-1].Word == word
}

// AddSet gives figures to the slots of a set.
func (t *Table) AddSet(set SlotSet, a, b, c, d uint32) {
	for i, word := range set {
		if word != 0 {
			t.AddWord(uint32(i), word, a, b, c, d)
		}
	}
}

// Keep removes the slots that are not in a set.
func (t *Table) Keep(set SlotSet) { t.mask(set, 0) }

// Remove removes the slots of a set.
func (t *Table) Remove(set SlotSet) { t.mask(set, ^uint64(0)) }

// mask keeps the slots whose bit in set differs from that in invert.
func (t *Table) mask(set SlotSet, invert uint64) {
	rows := *t
	n := 0
	for i := range rows {
		kept := rows[i].Bits & (set.Word(rows[i].Word) ^ invert)
		if kept == 0 {
			continue
		}
		if n != i {
			rows[n] = rows[i]
		}
		rows[n].Bits = kept
		n++
	}
	*t = rows[:n]
}

// Len returns the number of slots.
func (t Table) Len() (n int) {
	for i := range t {
		n += bits.OnesCount64(t[i].Bits)
	}
	return n
}

// AddSlotsTo adds the table's slots to a set.
func (t Table) AddSlotsTo(set *SlotSet) {
	for i := range t {
		set.AddWord(t[i].Word, t[i].Bits)
	}
}

// Common returns the figures that more than half of the slots have (Boyer-Moore vote), or else those of any row. It
// replaces set by the slots that have them.
func (t Table) Common(set *SlotSet) (common [NumTiers]uint32) {
	votes := 0
	for i := range t {
		n := bits.OnesCount64(t[i].Bits)
		switch {
		case t[i].Depth == common:
			votes += n
		case n > votes:
			common = t[i].Depth
			votes = n - votes
		default:
			votes -= n
		}
	}
	set.Reset()
	for i := range t {
		if t[i].Depth == common {
			set.AddWord(t[i].Word, t[i].Bits)
		}
	}
	return common
}

// keepRows filters rows in place. keep may change the row.
func keepRows[T any](rows []T, keep func(*T) bool) []T {
	n := 0
	for i := range rows {
		if !keep(&rows[i]) {
			continue
		}
		if n != i {
			rows[n] = rows[i]
		}
		n++
	}
	return rows[:n]
}

// HasLowerTiers reports whether lower tiers extend the device score in a row of Sets.Scores.
func (r *SetRow) HasLowerTiers() bool { return r.Depth[NumTiers-1] > r.Depth[Device] }
