package admission

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// levelFor is how long a reported level lasts. Reporters repeat it several times in that period.
	levelFor = 350 * time.Millisecond
	// congestedFor outlasts the retransmission timeouts that congestion leaves behind.
	congestedFor = 10 * time.Second
	// strainedFor is how long a cluster is assumed to have little spare capacity after a node was behind.
	strainedFor = time.Minute
	// maxResyncDelay keeps a stalled resync from delaying the next.
	maxResyncDelay = 500 * time.Millisecond
	// resyncRest is the pause after a resync in a strained cluster, over its duration. Every node may be resyncing
	// to the same target, or from the same source.
	resyncRest = 3
)

// Node is the admission state that the components of one node share. The zero value is clear. It is safe for
// concurrent use.
type Node struct {
	mu         sync.Mutex
	reported   [Starved + 1]time.Time // when each level was last reported
	peerBehind time.Time              // when another member last said that it has paused streams
	congested  time.Time              // when the network last delivered late
	running    [numWork]int
	waiting    [numWork][]chan struct{} // oldest first; closing one grants its permit
}

// Report records the level that one loop or the links observe. The highest recent one counts.
func (n *Node) Report(l Level) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reported[l] = time.Now()
}

// ReportCongestion records that data has arrived late over the network. Silence is no evidence of congestion,
// because a network partition causes it too.
func (n *Node) ReportCongestion() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.congested = time.Now()
}

// Congested reports whether the node may be losing packets, so that a missed response proves no failure.
func (n *Node) Congested() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Since(n.congested) < congestedFor
}

// ReportPeerBehind records that another member has paused streams.
func (n *Node) ReportPeerBehind() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peerBehind = time.Now()
}

// Overloaded reports whether this node or another is behind. Saving work then matters more than latency.
func (n *Node) Overloaded() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.levelLocked() != Clear || time.Since(n.peerBehind) < 3*levelFor
}

// ResyncDelay returns how long a resync keeps its permit after it has run for the given time. In a strained cluster,
// resyncs run one at a time and pause in between, so that they do not put a node behind again.
func (n *Node) ResyncDelay(took time.Duration) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.strainedLocked() {
		return 0
	}
	return min(resyncRest*took, maxResyncDelay)
}

func (n *Node) strainedLocked() bool {
	return min(time.Since(n.reported[Behind]), time.Since(n.peerBehind)) < strainedFor
}

// Level returns the current level.
func (n *Node) Level() Level {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.levelLocked()
}

func (n *Node) levelLocked() Level {
	l := Starved
	for l > Clear && time.Since(n.reported[l]) >= levelFor {
		l--
	}
	return l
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
	level := n.levelLocked()
	if w == Resync && n.strainedLocked() {
		level = max(level, Behind)
	}
	for limit := level.Limits()[w]; len(n.waiting[w]) > 0 && n.running[w] < limit; n.running[w]++ {
		close(n.waiting[w][0])
		n.waiting[w] = n.waiting[w][1:]
	}
}
