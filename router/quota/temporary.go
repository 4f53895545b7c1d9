package quota

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

// unlimitedShare applies in a process without a node.
const unlimitedShare = 1 << 54

// Temporary accounts for the memory of requests in this process. They are admitted to the margin of the budget and
// to a part of what is free, so they do not count as needed, and cost no blocks.
var Temporary = new(TemporaryMemory)

// TemporaryMemory implements server.MemoryBudget.
type TemporaryMemory struct {
	share      atomic.Int64 // 0 = the process has no node
	used, peak atomic.Int64 // peak is that since the latest call of InHeap

	mu sync.Mutex
	// The peaks of the latest garbage collection cycles, newest first. A buffer that a request has returned to a
	// sync.Pool counts as live until two more have ended.
	peaks   [3]int64
	cycle   uint64
	lasting uint64 // the latest estimate of the other live memory
	recent  int64  // the peak since the latest call of TakeRecentPeak
}

// Share returns the bytes that one kind of request may hold now.
func (t *TemporaryMemory) Share() int64 { return cmp.Or(t.share.Load(), unlimitedShare) }

// Add reports bytes that were admitted, or released if negative.
func (t *TemporaryMemory) Add(bytes int64) {
	used := t.used.Add(bytes)
	for peak := t.peak.Load(); used > peak && !t.peak.CompareAndSwap(peak, used); {
		peak = t.peak.Load()
	}
}

// Follow sets the share to an eighth of the memory that is not needed. A full node still has its margin.
func (t *TemporaryMemory) Follow(budget, needed uint64) {
	t.share.Store(int64(max(budget-min(budget, needed), budget/8) / 8))
}

// InHeap estimates how much of the runtime's live memory is due to requests. It attributes growth to them, up to twice
// what was admitted, because garbage that arises during a cycle counts as live.
func (t *TemporaryMemory) InHeap(live, cycle uint64) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	for range min(cycle-min(cycle, t.cycle), uint64(len(t.peaks))) {
		copy(t.peaks[1:], t.peaks[:])
		t.peaks[0] = 0
	}
	t.cycle = max(t.cycle, cycle)
	peak := t.peak.Swap(0)
	t.Add(0) // the next peak begins with what is held now
	t.peaks[0] = max(t.peaks[0], peak)
	t.recent = max(t.recent, peak)
	most := min(live, 2*uint64(slices.Max(t.peaks[:])))
	t.lasting = min(max(t.lasting, live-most), live)
	return live - t.lasting
}

func (t *TemporaryMemory) TakeRecentPeak() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	peak := t.recent
	t.recent = 0
	return uint64(peak)
}

// Reservations counts the Temporary memory of requests that cannot wait for it. The zero value is ready for
// concurrent use.
type Reservations struct{ used atomic.Int64 }

// Enter reports whether the bytes are admitted. If so, the caller must pass them to Leave. Large requests may fill
// one share, and small ones a second.
func (r *Reservations) Enter(bytes int64) bool {
	limit := Temporary.Share()
	if bytes < limit/16 {
		limit *= 2
	}
	if used := r.used.Add(bytes); used > max(limit, bytes) {
		r.used.Add(-bytes)
		return false
	}
	Temporary.Add(bytes)
	return true
}

// Leave releases admitted bytes.
func (r *Reservations) Leave(bytes int64) {
	r.used.Add(-bytes)
	Temporary.Add(-bytes)
}
