package stream

import (
	"math"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
)

// initialResponseSize is the assumed size of a response until one is measured: vLLM's 10,000 buffered
// batches, of 3 KiB each.
const initialResponseSize = 32 << 20

// replayTurns keeps the queued replays of all loops within the node's memory. One may always run. Loops that wait get
// the free turns in rotation. It is safe for concurrent use.
type replayTurns struct {
	allowance func() uint64 // bytes; immutable

	mu      sync.Mutex
	running int            // turns that a loop uses, or that are on their way to it
	size    int64          // estimated bytes per response: a decaying maximum
	waiting []*replayQueue // next one first
}

// replayAllowance returns the bytes that the responses of all queued replays may take.
func (m *Manager) replayAllowance() uint64 {
	u := m.Usage()
	if u.Budget == 0 {
		return math.MaxUint64 // only the loops' own limits apply
	}
	return dump.Allowance(u, m.cfg.Loops)
}

func (t *replayTurns) responseSize() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.size
}

// measure records the size of a response.
func (t *replayTurns) measure(bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.size = max(bytes, t.size-t.size/8)
}

// take reports whether a loop has a further turn at once. Otherwise the loop gets one through replayQueue.onTurn.
func (t *replayTurns) take(q *replayQueue) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waiting) == 0 && t.hasHeadroomLocked() {
		t.running++
		return true
	}
	if !slices.Contains(t.waiting, q) {
		t.waiting = append(t.waiting, q)
	}
	t.grantLocked() // memory may have become free
	return false
}

// release ends a turn.
func (t *replayTurns) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running--
	t.grantLocked()
}

func (t *replayTurns) hasHeadroomLocked() bool {
	return t.running == 0 || uint64(t.running+1)*uint64(t.size) <= t.allowance()
}

func (t *replayTurns) grantLocked() {
	for len(t.waiting) > 0 && t.hasHeadroomLocked() {
		q := t.waiting[0]
		t.waiting = t.waiting[1:]
		if q.post(q.onTurn) {
			t.running++
		}
	}
}
