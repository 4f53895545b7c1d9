package admission

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
)

// Node is the admission state that the components of one node share. The zero value is clear. It is safe for
// concurrent use.
type Node struct {
	Buffers buffers.Pool // the memory of transfers

	history atomic.Pointer[History] // nil until the first evidence; replaced under mu

	mu       sync.Mutex
	adopting int
	burst    burst
	waiting  []chan struct{} // adoptions, oldest first; closing one admits it
}

// Observe records a sample.
func (n *Node) Observe(s Sample) {
	if linkLevel(s.LinkDelay) == Clear && s == (Sample{LinkDelay: s.LinkDelay}) {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	var h History
	if last := n.history.Load(); last != nil {
		h = *last
	}
	n.history.Store(new(h.Step(time.Now(), s)))
}

// Pressure returns the current state. It takes no lock.
func (n *Node) Pressure() Pressure {
	if h := n.history.Load(); h != nil {
		return h.At(time.Now())
	}
	return Pressure{}
}

// BeginAdoption waits until the level admits a further adoption, in order of arrival. Unless it fails, the caller must
// call EndAdoption. An adoption that was admitted finishes at any level.
func (n *Node) BeginAdoption(ctx context.Context) error {
	admitted := make(chan struct{})
	n.mu.Lock()
	n.waiting = append(n.waiting, admitted)
	n.burst.begun++
	n.admitLocked()
	n.mu.Unlock()
	select {
	case <-admitted:
		return nil
	case <-ctx.Done():
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	i := slices.Index(n.waiting, admitted)
	if i < 0 {
		return nil
	}
	n.waiting = slices.Delete(n.waiting, i, i+1)
	return ctx.Err()
}

// burst describes the adoptions since the queue was last empty.
//
// A small adoption mostly waits for round trips, so a fixed limit would make a failover's duration grow with the fleet,
// however many cores are idle. A higher limit for every failover would take more CPU from queries than it needs to.
type burst struct {
	begun    int
	measured bool // the latest one that ended has succeeded
	largest  int  // blocks of those that have ended; a decaying maximum
}

const (
	// For every burstRounds adoptions of a burst, one may run.
	burstRounds = 80
	// burstBlocks and maxAdoptions bound the work in progress, which queries and heartbeats must share the CPU with.
	burstBlocks  = 250_000
	maxAdoptions = 32
	// largestDecay is the number of adoptions after which a large one counts about a third.
	largestDecay = 32
)

// limit returns how many adoptions a node that is not full may run, if that is more than its level allows.
func (b burst) limit() int {
	if !b.measured {
		return 0
	}
	return min(b.begun/burstRounds, burstBlocks/max(b.largest, 1), maxAdoptions)
}

// EndAdoption admits the next adoptions. blocks is the size of the one that has ended, or negative if it failed.
func (n *Node) EndAdoption(blocks int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.adopting--
	n.burst.measured = blocks >= 0
	n.burst.largest = max(blocks, n.burst.largest-n.burst.largest/largestDecay)
	if n.adopting == 0 && len(n.waiting) == 0 {
		n.burst = burst{}
	}
	n.admitLocked()
}

func (n *Node) admitLocked() {
	level := n.Pressure().Level
	limit := level.Limits()[Adoption]
	if level < Full {
		limit = max(limit, n.burst.limit())
	}
	for len(n.waiting) > 0 && n.adopting < limit {
		close(n.waiting[0])
		n.waiting = n.waiting[1:]
		n.adopting++
	}
}
