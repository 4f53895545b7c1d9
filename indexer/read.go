package indexer

import (
	"context"
	"time"
)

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

// Details selects the optional tables of Sets.
type Details uint8

// The optional tables.
const (
	OwnPrefixes   Details = 1 << iota // Sets.Own
	MixedPrefixes                     // Sets.Mixed

	AllDetails = OwnPrefixes | MixedPrefixes
)

// Sets is the result of a Read. Slots with equal figures share rows, and a node passes those from the trees to the
// response, so a query costs its distinct scores and not its holders. The next read reuses the tables.
//
// Own and Mixed omit the usual case, a slot that holds only its device score. A slot is at most once in each. With
// Selection.TopK, they cover only the slots that remain in Scores.
type Sets struct {
	// Scores has the tier walk of each slot that has a score in any tier. Depth[Device] is the number of leading
	// blocks on the device. Each further tier continues where the previous one ended, so Depth never decreases.
	Scores Table
	// Own has each tier's own prefix, counted from the first block. Depth[Device] is the prefix of full-attention
	// blocks, which exceeds the score of a hybrid slot that lacks a checkpoint. Such a slot may have no score at all.
	// A lower tier's prefix is what an engine could load: whole chunks, or up to a hybrid slot's last host checkpoint.
	// A slot without a row has its device score on the device, and 0 in the other tiers.
	Own Table
	// Mixed has the longest prefix in any mix of tiers (see PrefixOf). It is meaningful for the slots in Scores. For a
	// slot without a row, Length and Device are its device score.
	Mixed Table
	// Open lists slots whose result could grow with a longer path although their score ends earlier. It may repeat a
	// slot, and its figures are zero.
	Open Table
	// Details are the tables that were requested.
	Details Details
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

// Prefix describes the longest prefix of a query's path that one slot holds in any mix of tiers. A block
// that is in several tiers counts in each of the corresponding fields.
type Prefix struct {
	Length uint32 // blocks
	Device uint32 // blocks of the prefix that are on the device
	Host   uint32 // blocks of the prefix that are in host memory
	Lower  uint32 // blocks of the prefix that are on disk or external
}

// Raise sets each field of p to the maximum of its value in p and in o.
func (p *Prefix) Raise(o Prefix) {
	p.Length, p.Device = max(p.Length, o.Length), max(p.Device, o.Device)
	p.Host, p.Lower = max(p.Host, o.Host), max(p.Lower, o.Lower)
}

type uncountedKey struct{}

// WithUncounted marks the reads of a context as an operator's inspection. They are no traffic, so no node counts them.
func WithUncounted(ctx context.Context) context.Context {
	return context.WithValue(ctx, uncountedKey{}, true)
}

// Uncounted reports whether ctx derives from WithUncounted. It may be nil.
func Uncounted(ctx context.Context) bool { return ctx != nil && ctx.Value(uncountedKey{}) != nil }

// Completeness describes what a request's reads of a cluster may lack (guarantee 3). The zero value means that
// they are complete and current.
type Completeness struct {
	// Partial is set if some data is missing. Missing describes each part.
	Partial bool
	Missing []string
	// Stale is set if the requester or a contributing owner cannot confirm its shard map. MapAge is then an
	// upper bound on the age of that map.
	Stale  bool
	MapAge time.Duration
}
