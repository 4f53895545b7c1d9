package reference

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Scores is indexer.Sets.Scores with a row for each slot, the form in which tests and benchmarks state results.
type Scores struct {
	// Rows has one entry for each slot with a device score above 0, in no particular order.
	Rows []Row
	// Tiers has one entry for each slot whose lower tiers extend the match beyond its device score, which may be 0.
	Tiers []TierRow
}

// Result is an indexer.Sets with a row for each slot.
type Result struct {
	Scores
	Details indexer.Details
	Own     []TierRow
	Mixed   []PrefixRow
	Open    []indexer.Slot
}

// Row is the device score of one slot.
type Row struct {
	Slot  indexer.Slot
	Depth uint32 // blocks, at least 1
}

// TierRow has one figure of a slot for each tier.
type TierRow struct {
	Slot  indexer.Slot
	Depth [indexer.NumTiers]uint32 // blocks
}

// PrefixRow is the Prefix of one slot.
type PrefixRow struct {
	Slot indexer.Slot
	indexer.Prefix
}

// Match replaces out by the scores that any reader gives to a query.
func Match(r indexer.Reader, q indexer.Query, out *Scores) {
	var sets indexer.Sets
	r.MatchSets(q, 0, &sets)
	out.Expand(sets.Scores)
}

// Expand replaces s by the rows of a table of tier walks.
func (s *Scores) Expand(t indexer.Table) {
	s.Rows = s.Rows[:0]
	s.Tiers = s.Tiers[:0]
	for i := range t {
		row := &t[i]
		if row.Depth[indexer.Device] > 0 {
			s.Rows = appendRows(s.Rows, row)
		}
		if row.HasLowerTiers() {
			s.Tiers = appendTierRows(s.Tiers, row)
		}
	}
}

func appendRows(rows []Row, row *indexer.SetRow) []Row {
	had := len(rows)
	n := bits.OnesCount64(row.Bits)
	rows = slices.Grow(rows, n)[:had+n]
	added := rows[had:]
	set := row.Bits
	for i := range added {
		added[i] = Row{indexer.Slot(64*row.Word) + indexer.Slot(bits.TrailingZeros64(set)), row.Depth[indexer.Device]}
		set &= set - 1
	}
	return rows
}

func appendTierRows(rows []TierRow, row *indexer.SetRow) []TierRow {
	for slot := range row.Slots {
		rows = append(rows, TierRow{slot, row.Depth})
	}
	return rows
}

// Expand returns a row for each slot of s.
func Expand(s *indexer.Sets) Result {
	r := Result{Details: s.Details}
	r.Scores.Expand(s.Scores)
	for i := range s.Own {
		r.Own = appendTierRows(r.Own, &s.Own[i])
	}
	for i := range s.Mixed {
		for slot := range s.Mixed[i].Slots {
			r.Mixed = append(r.Mixed, PrefixRow{slot, indexer.PrefixOf(s.Mixed[i].Depth)})
		}
	}
	for i := range s.Open {
		r.Open = slices.AppendSeq(r.Open, s.Open[i].Slots)
	}
	return r
}

// Collect replaces out by the rows of r. It is the inverse of Expand.
func (r *Result) Collect(out *indexer.Sets) {
	out.Reset()
	out.Details = r.Details
	addTierRows(&out.Scores, r.Tiers)
	var extended indexer.SlotSet
	out.Scores.AddSlotsTo(&extended)
	for _, row := range r.Rows {
		if !extended.Has(row.Slot) {
			out.Scores.Add(row.Slot, row.Depth, row.Depth, row.Depth, row.Depth)
		}
	}
	addTierRows(&out.Own, r.Own)
	for _, row := range r.Mixed {
		out.Mixed.Add(row.Slot, row.Length, row.Device, row.Host, row.Lower)
	}
	for _, slot := range r.Open {
		out.Open.Add(slot, 0, 0, 0, 0)
	}
}

func addTierRows(t *indexer.Table, rows []TierRow) {
	for _, row := range rows {
		t.Add(row.Slot, row.Depth[0], row.Depth[1], row.Depth[2], row.Depth[3])
	}
}
