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
	// smallRun counts the latest adoptions that were all small, up to the limit that they allow.
	smallRun int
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

// A small adoption spends its time in round trips, so a clear node runs more of them at once: one more for each
// consecutive one. A large one ends that.
const (
	smallAdoption     = 2048 // blocks
	maxSmallAdoptions = 16
)

// EndAdoption admits the next adoptions. blocks is the size of the one that has ended, or negative if it failed.
func (n *Node) EndAdoption(blocks int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.adopting--
	if blocks < 0 || blocks > smallAdoption {
		n.smallRun = 0
	} else {
		n.smallRun = min(n.smallRun+1, maxSmallAdoptions)
	}
	if n.adopting == 0 && len(n.waiting) == 0 { // the caches may have grown by the next failover
		n.smallRun = 0
	}
	n.admitLocked()
}

func (n *Node) admitLocked() {
	level := n.Pressure().Level
	limit := level.Limits()[Adoption]
	if level == Clear {
		limit = max(limit, n.smallRun)
	}
	for len(n.waiting) > 0 && n.adopting < limit {
		close(n.waiting[0])
		n.waiting = n.waiting[1:]
		n.adopting++
	}
}
