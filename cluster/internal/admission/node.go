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

	mu      sync.Mutex
	running [numWork]int
	waiting [numWork][]chan struct{} // oldest first; closing one grants its permit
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

// Acquire waits for a permit, in order of arrival. Unless it fails, the caller must call Release. A permit is
// never revoked: work that was admitted finishes.
func (n *Node) Acquire(ctx context.Context, w Work) error {
	granted := make(chan struct{})
	n.mu.Lock()
	n.waiting[w] = append(n.waiting[w], granted)
	n.grantLocked(w)
	n.mu.Unlock()
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	i := slices.Index(n.waiting[w], granted)
	if i < 0 {
		return nil
	}
	n.waiting[w] = slices.Delete(n.waiting[w], i, i+1)
	return ctx.Err()
}

// Release returns a permit.
func (n *Node) Release(w Work) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.running[w]--
	n.grantLocked(w)
}

func (n *Node) grantLocked(w Work) {
	p := n.Pressure()
	if w == Resync && p.Strained { // every node may be resyncing to the one that has just caught up, or from it
		p.Level = max(p.Level, Behind)
	}
	for limit := p.Level.Limits()[w]; len(n.waiting[w]) > 0 && n.running[w] < limit; n.running[w]++ {
		close(n.waiting[w][0])
		n.waiting[w] = n.waiting[w][1:]
	}
}
