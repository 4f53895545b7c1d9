package receive

import "sync/atomic"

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
