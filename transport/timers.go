package transport

import (
	"container/heap"
	"time"
)

// TimerHeap holds the timers of one loop. It has no goroutine and no clock: the loop passes in the current time.
// A heap and its timers belong to one goroutine and have no lock. The zero value is empty.
type TimerHeap struct {
	list  timerList // pending timers, as a min-heap by time and order
	order uint64    // number of timers added so far
}

// heapTimer is one entry. It implements Timer.
type heapTimer struct {
	heap  *TimerHeap
	at    time.Time // when the timer is due
	order uint64    // timers of the same instant run in the order they were set
	index int       // position in the heap; -1 once the timer has run or was stopped
	fn    func()    // nil once the timer has run or was stopped
}

// Add schedules fn to run at the given time.
func (h *TimerHeap) Add(at time.Time, fn func()) Timer {
	h.order++
	t := &heapTimer{heap: h, at: at, order: h.order, fn: fn}
	heap.Push(&h.list, t)
	return t
}

// ExpiredTimer returns a timer that will never run.
func ExpiredTimer() Timer { return &heapTimer{index: -1} }

// Stop removes the timer and reports whether it was still pending.
func (t *heapTimer) Stop() bool {
	if t.index < 0 {
		return false
	}
	heap.Remove(&t.heap.list, t.index)
	t.fn = nil
	return true
}

// Run runs the timers that are due at now. A timer that is added during the call waits for the next call, so
// a timer that re-arms itself cannot block the loop.
func (h *TimerHeap) Run(now time.Time) {
	limit := h.order
	for len(h.list) > 0 {
		t := h.list[0]
		if t.at.After(now) || t.order > limit {
			return
		}
		heap.Pop(&h.list)
		fn := t.fn
		t.fn = nil
		fn()
	}
}

// Next returns the time of the earliest timer.
func (h *TimerHeap) Next() (at time.Time, ok bool) {
	if len(h.list) == 0 {
		return time.Time{}, false
	}
	return h.list[0].at, true
}

// Clear removes all timers without running them.
func (h *TimerHeap) Clear() {
	for _, t := range h.list {
		t.index = -1
		t.fn = nil
	}
	h.list = nil
}

type timerList []*heapTimer

func (l timerList) Len() int { return len(l) }
func (l timerList) Less(i, j int) bool {
	if !l[i].at.Equal(l[j].at) {
		return l[i].at.Before(l[j].at)
	}
	return l[i].order < l[j].order
}

func (l timerList) Swap(i, j int) {
	l[i], l[j] = l[j], l[i]
	l[i].index, l[j].index = i, j
}

func (l *timerList) Push(x any) {
	t := x.(*heapTimer)
	t.index = len(*l)
	*l = append(*l, t)
}

func (l *timerList) Pop() any {
	old := *l
	t := old[len(old)-1]
	old[len(old)-1] = nil
	*l = old[:len(old)-1]
	t.index = -1
	return t
}
