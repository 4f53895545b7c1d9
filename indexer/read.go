package indexer

// Read asks for the final scores of one path: what each slot's engine can reuse now.
type Read struct {
	// Query is the path from the group's own root, so its Anchor is 0.
	Query
	// Sequence means that Locals holds rolling sequence hashes. The first one is also the first local hash.
	Sequence  bool
	Traits    Traits
	Details   Details
	Selection Selection
}

// Traits are the properties of a group's engines that change a score. See catalog.Traits.
type Traits struct {
	Hybrid  bool   // some slots keep their blocks below HybridAnchor
	Chunk   uint32 // blocks that lower tiers store and load as a unit, if more than one
	MinLoad uint32 // the least number of blocks that an engine loads from a lower tier
}

// Details selects the optional tables of a Result.
type Details uint8

// The optional tables.
const (
	OwnPrefixes   Details = 1 << iota // Result.Own
	MixedPrefixes                     // Result.Mixed

	AllDetails = OwnPrefixes | MixedPrefixes
)

// Result is the response to a Read. The next read reuses its slices.
//
// Own and Mixed omit the usual case, a slot that holds only its device score. Each has at most one row for a slot,
// in no particular order. With Selection.TopK, they cover only the slots that remain in Scores.
type Result struct {
	Scores
	// Details are the requested tables that are known. A cluster below protocol 13 cannot supply Own.
	Details Details
	// Own has each tier's own prefix, counted from the first block. Depth[Device] is the prefix of full-attention
	// blocks, which exceeds the score of a hybrid slot that lacks a checkpoint. Such a slot may have no score at all.
	// A lower tier's prefix is what an engine could load: whole chunks, or up to a hybrid slot's last host checkpoint.
	// A slot without a row has its device score on the device, and 0 in the other tiers.
	Own []TierRow
	// Mixed has the longest prefix in any mix of tiers. It is meaningful for the slots in Scores. For a slot
	// without a row, Length and Device are its device score.
	Mixed []PrefixRow
	// Open lists slots whose result could grow with a longer path although their score ends earlier. It may repeat
	// a slot.
	Open []Slot
}

// PrefixRow is the Prefix of one slot.
type PrefixRow struct {
	Slot Slot
	Prefix
}

// Reset empties r and keeps the capacity of its slices.
func (r *Result) Reset() {
	r.Rows = r.Rows[:0]
	r.Tiers = r.Tiers[:0]
	r.Own = r.Own[:0]
	r.Mixed = r.Mixed[:0]
	r.Open = r.Open[:0]
	r.Details = 0
}

// Append adds the rows of a result for other slots.
func (r *Result) Append(o *Result) {
	r.Rows = append(r.Rows, o.Rows...)
	r.Tiers = append(r.Tiers, o.Tiers...)
	r.Own = append(r.Own, o.Own...)
	r.Mixed = append(r.Mixed, o.Mixed...)
	r.Open = append(r.Open, o.Open...)
}

// Keep removes the rows of the slots that keep rejects.
func (r *Result) Keep(keep func(Slot) bool) {
	r.Rows = keepRows(r.Rows, func(row *Row) bool { return keep(row.Slot) })
	r.Tiers = keepRows(r.Tiers, func(row *TierRow) bool { return keep(row.Slot) })
	r.Own = keepRows(r.Own, func(row *TierRow) bool { return keep(row.Slot) })
	r.Mixed = keepRows(r.Mixed, func(row *PrefixRow) bool { return keep(row.Slot) })
	r.Open = keepRows(r.Open, func(slot *Slot) bool { return keep(*slot) })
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

func (r *Result) empty() bool { return len(r.Rows)+len(r.Tiers)+len(r.Own)+len(r.Open) == 0 }
