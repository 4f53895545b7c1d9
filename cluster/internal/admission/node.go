package admission

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// Node is the admission state that the components of one node share. The zero value is clear. It is safe for
// concurrent use.
type Node struct {
	Buffers buffers.Pool // the memory of transfers
	Turns   Turns        // of the streams that catch up
	Streams atomic.Int64 // the sum over all loops, each of which keeps its part current

	history atomic.Pointer[History] // nil until the first evidence; replaced under mu

	mu       sync.Mutex
	loops    int
	origin   time.Time
	adopting int
	burst    burst
	waiting  []chan struct{} // adoptions, oldest first; closing one admits it
}

// SetLoops sets the size of the node, which the limit on adoptions follows.
func (n *Node) SetLoops(loops int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loops = loops
}

// Origin returns the origin of time for all loops. It is in the past, because the time 0 means "never".
func (n *Node) Origin() time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.origin.IsZero() {
		n.origin = time.Now().Add(-time.Hour)
	}
	return n.origin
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

// BeginAdoption waits until a further adoption may run, in order of arrival. Unless it fails, the caller must
// call EndAdoption.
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
	begun     int
	succeeded int // since the latest failure
	largest   int // blocks of those that have ended; a decaying maximum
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

// limit returns how many adoptions a node that is not full may run.
//
// Large adoptions need CPU, so each loop may have one. That part grows by one with each success and ends with a failure,
// because threads need not be cores, and the owners refuse dumps that they have no memory for. It must fit into the
// memory, because a dump expires at its owner while its adoption waits.
func (b burst) limit(loops int, memory *buffers.Pool) int {
	if b.succeeded == 0 {
		return budget.SmallNode
	}
	large := min(budget.SmallNode+b.succeeded, loops)
	if large > budget.SmallNode {
		each := int64(max(b.largest, 1) * (buffers.Dumped + buffers.Translated))
		large = int(min(int64(large), memory.Total()/each))
	}
	small := min(b.begun/burstRounds, burstBlocks/max(b.largest, 1), maxAdoptions)
	return max(budget.SmallNode, large, small)
}

// EndAdoption admits the next adoptions. blocks is the size of the one that has ended, or negative if it failed.
func (n *Node) EndAdoption(blocks int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.adopting--
	n.burst.succeeded++
	if blocks < 0 {
		n.burst.succeeded = 0
	}
	n.burst.largest = max(blocks, n.burst.largest-n.burst.largest/largestDecay)
	if n.adopting == 0 && len(n.waiting) == 0 {
		n.burst = burst{}
	}
	n.admitLocked()
}

func (n *Node) admitLocked() {
	limit := budget.SmallNode
	if n.Pressure().Level < Full {
		limit = n.burst.limit(n.loops, &n.Buffers)
	}
	for len(n.waiting) > 0 && n.adopting < limit {
		close(n.waiting[0])
		n.waiting = n.waiting[1:]
		n.adopting++
	}
}
