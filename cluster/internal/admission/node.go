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

// EndAdoption admits the next adoptions.
func (n *Node) EndAdoption() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.adopting--
	n.admitLocked()
}

func (n *Node) admitLocked() {
	limit := n.Pressure().Level.Limits()[Adoption]
	for len(n.waiting) > 0 && n.adopting < limit {
		close(n.waiting[0])
		n.waiting = n.waiting[1:]
		n.adopting++
	}
}
