package receive

import (
	"math/bits"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
)

// Incarnations has the incarnation of 64 consecutive slots, or 0. A caller must never modify one that it has passed.
type Incarnations = [chunkSlots]uint64

// summary lets a query check the replicas of 64 slots in one partition at once. It only ever shows that replicas are
// readable; all others are checked one by one. What changes without a write, such as a silent link, is not in it.
type summary struct {
	// It holds for these incarnations, while the chunk's changeCount has this value.
	incarnations *Incarnations
	changes      uint64

	open     uint64 // a bit for each replica that is open, in the slot's incarnation and highest epoch
	carriers uint64 // a bit for the carrier ID of each of those
	version  uint64 // the highest of their versions
	epoch    uint64 // and of their epochs
}

func summarize(slots *slotChunk, records *[chunkSlots]record, incarnations *Incarnations) summary {
	s := summary{incarnations: incarnations, changes: slots.changes.steady()}
	for i, incarnation := range incarnations {
		if incarnation == 0 || slots.heads[i].incarnation.Load() != incarnation {
			continue
		}
		st := records[i].state.Load()
		epoch := records[i].epoch.Load()
		if phase(st) == open && carrierOf(st) < 64 && epoch == slots.heads[i].epoch.Load() {
			s.open |= 1 << i
			s.carriers |= 1 << carrierOf(st)
			s.version = max(s.version, versionOf(st))
			s.epoch = max(s.epoch, epoch)
		}
	}
	return s
}

// readableIn returns the replicas that a valid summary shows to be readable.
func (n *readCheck) readableIn(s *summary) uint64 {
	for unchecked := s.carriers &^ n.checked; unchecked != 0; unchecked &= unchecked - 1 {
		n.current(uint32(bits.TrailingZeros64(unchecked)))
	}
	if s.version > n.since || s.epoch > n.index || s.carriers&^n.currents != 0 {
		return 0
	}
	return s.open
}

// UnreadableOf is Unreadable for the slots in wanted, and adds to the set dst. incarnations[i] describes the slots from
// 64*i on. It costs a step for 64 slots, unless one of those has changed or is unreadable.
func (o *Owner) UnreadableOf(dst *indexer.SlotSet, since, index uint64, g indexer.GroupID, p indexer.PartitionID, wanted indexer.SlotSet, incarnations []*Incarnations) {
	check := o.newReadCheck(since, index)
	c, slots := o.readableColumn(since, g, p)
	if c == nil {
		dst.AddSet(wanted)
		return
	}
	chunks := elements(&c.chunks)
	summaries := summaryList{column: c}
	if shared := c.summaries.Load(); shared != nil {
		summaries.all = *shared
	}
	for k, word := range wanted {
		if word != 0 && k < min(len(slots), len(chunks)) && slots[k] != nil && chunks[k] != nil {
			word &^= check.readableIn(summaries.valid(k, slots[k], chunks[k], incarnations))
			word = check.unreadableOf(word, slots[k], chunks[k], incarnations[k])
		}
		if word != 0 {
			dst.AddWord(uint32(k), word)
		}
	}
	summaries.publish()
}

// unreadableOf checks some slots of a chunk one by one.
func (n *readCheck) unreadableOf(word uint64, slots *slotChunk, records *[chunkSlots]record, incarnations *Incarnations) (unreadable uint64) {
	for ; word != 0; word &= word - 1 {
		if i := bits.TrailingZeros64(word); !n.readableAt(slots, records, i, incarnations[i]) {
			unreadable |= 1 << i
		}
	}
	return unreadable
}

// summaryList is one query's view of a column's summaries. It copies them before the first change.
type summaryList struct {
	column  *column
	all     []summary // by chunk
	renewed bool
}

// valid returns a summary of chunk k that was true at some moment during the call.
func (l *summaryList) valid(k int, slots *slotChunk, records *[chunkSlots]record, incarnations []*Incarnations) *summary {
	if k < len(l.all) && l.all[k].incarnations == incarnations[k] && l.all[k].changes == slots.changes.begun.Load() {
		return &l.all[k]
	}
	if !l.renewed {
		own := make([]summary, max(len(l.all), len(incarnations)))
		copy(own, l.all)
		l.all = own
		l.renewed = true
	}
	l.all[k] = summarize(slots, records, incarnations[k])
	return &l.all[k]
}

// publish offers renewed summaries to later queries. It may overwrite newer ones, since each states when it holds.
func (l *summaryList) publish() {
	if l.renewed {
		l.column.summaries.Store(new(l.all))
	}
}

// changeCount counts the changes to the watched words of one slotChunk's slots, in all partitions. A change counts
// before it is visible, so what was derived from the words is true for as long as begun stays the same.
type changeCount struct{ begun, ended atomic.Uint64 }

// unsteady is a count that begun never reaches.
const unsteady = ^uint64(0)

// steady returns begun, or unsteady while a change is in progress. Call it before loading the words.
func (c *changeCount) steady() uint64 {
	ended := c.ended.Load()
	if c.begun.Load() != ended {
		return unsteady
	}
	return ended
}

// watched is an atomic word on which a summary depends. It can be changed only together with its slot's changeCount.
type watched struct{ word atomic.Uint64 }

func (w *watched) Load() uint64 { return w.word.Load() }

func (w *watched) Store(sl *slot, value uint64) {
	if w.word.Load() == value {
		return
	}
	sl.changes.begun.Add(1)
	w.word.Store(value)
	sl.changes.ended.Add(1)
}

func (w *watched) CompareAndSwap(sl *slot, old, value uint64) bool {
	sl.changes.begun.Add(1)
	swapped := w.word.CompareAndSwap(old, value)
	sl.changes.ended.Add(1)
	return swapped
}
