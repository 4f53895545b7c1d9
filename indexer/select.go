package indexer

import (
	"cmp"
	"math/bits"
	"slices"
)

// Selection limits the scores of a query. The zero value keeps every slot.
type Selection struct {
	// TopK keeps the best slots, by longest match and then by device match; 0 = all.
	TopK int
	// Seed orders slots with equal scores. Selections with one seed agree on every node.
	Seed uint16
	// Slots are the candidates; empty = all.
	Slots []Slot
	// Except are slots that must not take a place in TopK, such as those of dead workers.
	Except []Slot
}

// The low bits of a key break ties. They are a bijection of the slots below numTies, because tieFactor is odd.
const (
	numTies    = 1 << 16
	tieFactor  = 40503
	tieInverse = 30599 // tieFactor * tieInverse = 1, modulo numTies
)

// Key orders scores for TopK: higher is better. Slots below 65,536 never share a key.
func (s *Selection) Key(slot Slot, device, longest uint32) uint64 {
	return scoreKey(device, longest)*numTies | s.tie(slot)
}

func scoreKey(device, longest uint32) uint64 {
	const maxDepth = 1<<24 - 1
	return uint64(min(longest, maxDepth))<<24 | uint64(min(device, maxDepth))
}

func (r *SetRow) scoreKey() uint64 { return scoreKey(r.Depth[Device], r.Depth[NumTiers-1]) }

func (s *Selection) tie(slot Slot) uint64 { return uint64((uint16(slot) ^ s.Seed) * tieFactor) }

// Selector applies selections and reuses its memory. The zero value is ready to use. It is not safe for
// concurrent use.
type Selector struct {
	set, tied SlotSet
	keys      []uint64
	better    []scoreCount
}

// scoreCount is a number of slots with one scoreKey.
type scoreCount struct {
	key   uint64
	slots int
}

// ApplyToSets removes the slots that sel does not keep. TopK does not affect Open, because a longer path could
// change the order.
func (x *Selector) ApplyToSets(sel *Selection, s *Sets) {
	if len(sel.Slots) > 0 {
		s.Keep(x.setOf(sel.Slots))
	}
	if len(sel.Except) > 0 {
		s.Remove(x.setOf(sel.Except))
	}
	if sel.TopK == 0 {
		return
	}
	if s.Scores.Len() > sel.TopK {
		bound := x.dropHopeless(&s.Scores, sel.TopK)
		s.Scores.Keep(x.best(sel, s.Scores, bound))
	}
	if len(s.Own)+len(s.Mixed) > 0 {
		scored := x.slotsOf(s.Scores)
		s.Own.Keep(scored)
		s.Mixed.Keep(scored)
	}
}

// setOf, slotsOf and best return x.set.
func (x *Selector) setOf(slots []Slot) SlotSet {
	x.set.Reset()
	for _, slot := range slots {
		x.set.Add(slot)
	}
	return x.set
}

func (x *Selector) slotsOf(t Table) SlotSet {
	x.set.Reset()
	t.AddSlotsTo(&x.set)
	return x.set
}

// dropHopeless removes the rows below the k-th best row, and returns its scoreKey. Each row has a slot, so the k best
// slots remain, and at most k rows exceed the bound.
func (x *Selector) dropHopeless(scores *Table, k int) (bound uint64) {
	rows := *scores
	keys := slices.Grow(x.keys[:0], len(rows))[:len(rows)]
	for i := range rows {
		keys[i] = rows[i].scoreKey()
	}
	x.keys = keys
	bound = KthLargest(keys, k)
	*scores = keepRows(rows, func(row *SetRow) bool { return row.scoreKey() >= bound })
	return bound
}

// best returns the sel.TopK slots with the highest keys. scores and bound are the results of dropHopeless.
func (x *Selector) best(sel *Selection, scores Table, bound uint64) SlotSet {
	last := x.lastScore(scores, sel.TopK, bound)
	x.set.Reset()
	x.tied.Reset()
	for i := range scores {
		switch row := &scores[i]; cmp.Compare(row.scoreKey(), last) {
		case 1:
			x.set.AddWord(row.Word, row.Bits)
		case 0:
			x.tied.AddWord(row.Word, row.Bits)
		}
	}
	x.breakTie(sel, sel.TopK-x.set.Len())
	return x.set
}

// lastScore returns the scoreKey of the k-th best slot.
func (x *Selector) lastScore(scores Table, k int, bound uint64) uint64 {
	x.better = x.better[:0]
	for i := range scores {
		if key := scores[i].scoreKey(); key > bound {
			x.better = append(x.better, scoreCount{key, bits.OnesCount64(scores[i].Bits)})
		}
	}
	slices.SortFunc(x.better, func(a, b scoreCount) int { return cmp.Compare(b.key, a.key) })
	for _, score := range x.better {
		k -= score.slots
		if k <= 0 {
			return score.key
		}
	}
	return bound
}

// breakTie adds the n slots of x.tied with the highest ties to x.set.
func (x *Selector) breakTie(sel *Selection, n int) {
	// Trying the ties from the top finds one of the slots in numTies/tied steps, and listing them takes tied steps.
	if tied := x.tied.Len(); n*numTies < tied*tied && 64*len(x.tied) <= numTies {
		for tie := numTies - 1; n > 0 && tie >= 0; tie-- {
			if slot := Slot(uint16(tie)*tieInverse ^ sel.Seed); x.tied.Has(slot) {
				x.set.Add(slot)
				n--
			}
		}
		return
	}
	x.keys = x.keys[:0]
	for slot := range x.tied.All {
		x.keys = append(x.keys, sel.tie(slot))
	}
	least := KthLargest(x.keys, n)
	for slot := range x.tied.All {
		if sel.tie(slot) >= least {
			x.set.Add(slot)
		}
	}
}

// KthLargest returns the k-th largest key for k ≥ 1, or 0 if there are at most k keys. It
// overwrites keys.
func KthLargest(keys []uint64, k int) uint64 {
	if len(keys) <= k {
		return 0
	}
	heap := keys[:k]
	slices.Sort(heap) // a sorted slice is a min-heap
	for _, key := range keys[k:] {
		if key <= heap[0] {
			continue
		}
		i := 0
		for child := 1; child < k; i, child = child, 2*child+1 {
			if child+1 < k && heap[child+1] < heap[child] {
				child++
			}
			if key <= heap[child] {
				break
			}
			heap[i] = heap[child]
		}
		heap[i] = key
	}
	return heap[0]
}
