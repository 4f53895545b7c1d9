package indexer

import (
	"math/bits"
	"slices"
)

// Sets is a Result in which slots with equal figures share rows. A node passes it from the trees to the response, so
// a query costs its distinct scores and not its holders. The next read reuses its tables.
type Sets struct {
	// Scores has the tier walk (TierRow.Depth) of each slot that has a score in any tier.
	Scores Table
	// The other fields are those of Result. The figures in Mixed are those of a Prefix (see PrefixOf), and those in
	// Open are zero.
	Own, Mixed, Open Table
	Details          Details
}

// PrefixOf converts the figures of a row of Sets.Mixed.
func PrefixOf(figures [NumTiers]uint32) Prefix {
	return Prefix{Length: figures[0], Device: figures[1], Host: figures[2], Lower: figures[3]}
}

func (s *Sets) tables() [4]*Table { return [...]*Table{&s.Scores, &s.Own, &s.Mixed, &s.Open} }

// Reset empties s and keeps the capacity of its tables.
func (s *Sets) Reset() {
	s.Scores = s.Scores[:0]
	s.Own = s.Own[:0]
	s.Mixed = s.Mixed[:0]
	s.Open = s.Open[:0]
	s.Details = 0
}

// Append adds the rows of a result for other slots.
func (s *Sets) Append(o *Sets) {
	s.Scores = append(s.Scores, o.Scores...)
	s.Own = append(s.Own, o.Own...)
	s.Mixed = append(s.Mixed, o.Mixed...)
	s.Open = append(s.Open, o.Open...)
}

// Keep removes the slots that are not in a set.
func (s *Sets) Keep(set SlotSet) {
	for _, t := range s.tables() {
		t.Keep(set)
	}
}

// Remove removes the slots of a set.
func (s *Sets) Remove(set SlotSet) {
	for _, t := range s.tables() {
		t.Remove(set)
	}
}

// Expand replaces out by a row for each slot.
func (s *Sets) Expand(out *Result) {
	out.Reset()
	out.Details = s.Details
	s.Scores.ExpandScores(&out.Scores)
	for i := range s.Own {
		out.Own = appendTierRows(out.Own, &s.Own[i])
	}
	for i := range s.Mixed {
		for slot := range s.Mixed[i].Slots {
			out.Mixed = append(out.Mixed, PrefixRow{slot, PrefixOf(s.Mixed[i].Depth)})
		}
	}
	for i := range s.Open {
		for slot := range s.Open[i].Slots {
			out.Open = append(out.Open, slot)
		}
	}
}

// ExpandScores replaces out by the rows of a table of tier walks.
func (t Table) ExpandScores(out *Scores) {
	out.Rows = out.Rows[:0]
	out.Tiers = out.Tiers[:0]
	for i := range t {
		row := &t[i]
		if row.Depth[Device] > 0 {
			out.Rows = appendRows(out.Rows, row)
		}
		if row.HasLowerTiers() {
			out.Tiers = appendTierRows(out.Tiers, row)
		}
	}
}

// HasLowerTiers reports whether lower tiers extend the device score in a row of Sets.Scores.
func (r *SetRow) HasLowerTiers() bool { return r.Depth[NumTiers-1] > r.Depth[Device] }

func appendRows(rows []Row, row *SetRow) []Row {
	had := len(rows)
	n := bits.OnesCount64(row.Bits)
	rows = slices.Grow(rows, n)[:had+n]
	added := rows[had:]
	set := row.Bits
	for i := range added {
		added[i] = Row{Slot(64*row.Word) + Slot(bits.TrailingZeros64(set)), row.Depth[Device]}
		set &= set - 1
	}
	return rows
}

func appendTierRows(rows []TierRow, row *SetRow) []TierRow {
	for slot := range row.Slots {
		rows = append(rows, TierRow{slot, row.Depth})
	}
	return rows
}

// Collect is the inverse of Expand. scratch is overwritten.
func (s *Sets) Collect(r *Result, scratch *SlotSet) {
	s.Reset()
	s.Details = r.Details
	s.Scores.addTierRows(r.Tiers)
	scratch.Reset()
	s.Scores.AddSlotsTo(scratch)
	for _, row := range r.Rows {
		if !scratch.Has(row.Slot) {
			s.Scores.Add(row.Slot, row.Depth, row.Depth, row.Depth, row.Depth)
		}
	}
	s.Own.addTierRows(r.Own)
	for _, row := range r.Mixed {
		s.Mixed.Add(row.Slot, row.Length, row.Device, row.Host, row.Lower)
	}
	for _, slot := range r.Open {
		s.Open.Add(slot, 0, 0, 0, 0)
	}
}

func (t *Table) addTierRows(rows []TierRow) {
	for i := range rows {
		d := &rows[i].Depth
		t.Add(rows[i].Slot, d[0], d[1], d[2], d[3])
	}
}
