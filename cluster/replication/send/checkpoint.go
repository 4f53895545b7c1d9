package send

import (
	"sync"

	"github.com/kvcluster/kvcluster/indexer"
)

// checkpointEvery is the number of frames after which Write adds a checkpoint. Adding one costs a few dozen
// atomic loads.
const checkpointEvery = 256

// checkpoints tracks how many of a writer's frames are acknowledged, in steps of a few hundred frames.
//
//	applied            written at creation               written
//	---|-------------------|---------------|----------------|
//	   done                checkpoint      checkpoint
//
// A checkpoint completes when the local index has passed its mark, every session that was counted at its
// creation has acknowledged or lapsed, and no hold remains.
type checkpoints struct {
	mu   sync.Mutex   // guards the fields below
	done uint64       // count of the latest completed checkpoint
	list []checkpoint // incomplete checkpoints, oldest first; at most maxCheckpoints
	free []checkpoint // completed checkpoints, kept to reuse their slices
}

// checkpoint is the condition under which a writer's first count frames are acknowledged.
type checkpoint struct {
	count uint64   // frames written when the checkpoint was created
	local []uint64 // the local index's mark at that time
	waits []wait   // sessions that have not acknowledged yet
}

// wait is satisfied when session s has acknowledged message number n.
type wait struct {
	s *session
	n uint64
}

const (
	maxCheckpoints = 64
	never          = ^uint64(0) // a message number that no session acknowledges
)

// wait returns a wait for everything sent in the session so far. If the session is broken, the wait
// is never satisfied.
func (s *session) wait() wait {
	n := s.last.Load()
	if s.broken.Load() {
		n = never
	}
	return wait{s, n}
}

// add creates a checkpoint for all frames written so far, unless maxCheckpoints are outstanding.
func (c *checkpoints) add(w *writer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addLocked(w)
}

func (c *checkpoints) addLocked(w *writer) {
	if len(c.list) >= maxCheckpoints {
		return
	}
	var cp checkpoint
	if n := len(c.free); n > 0 {
		cp, c.free = c.free[n-1], c.free[:n-1]
	}
	// Load the count before the sessions. Every counted frame has then been sent, and each session that it
	// was sent to is either in the list below or has lapsed.
	cp.count = w.written.Load()
	cp.local = w.local.AppendMark(cp.local[:0])
	cp.waits = cp.waits[:0]
	for _, s := range *w.f.peers.counted.Load() {
		if x := s.wait(); x.n > s.acked.Load() {
			cp.waits = append(cp.waits, x)
		}
	}
	c.list = append(c.list, cp)
}

// passed reports whether the checkpoint is complete. It removes satisfied waits, so that they are not
// checked again.
func (cp *checkpoint) passed(w *writer) bool {
	if w.f.holding() {
		return false
	}
	for i := 0; i < len(cp.waits); {
		x := cp.waits[i]
		switch {
		case x.s.acked.Load() >= x.n:
			last := len(cp.waits) - 1
			cp.waits[i] = cp.waits[last]
			cp.waits = cp.waits[:last]
		case x.s.lapsed.Load():
			i++ // keep the wait, because a lapsed session can resume
		default:
			return false
		}
	}
	return w.local.Passed(cp.local)
}

// applied returns the number of acknowledged frames. If frames are written that no checkpoint covers and
// the list is empty, it adds a checkpoint and checks once more.
func (c *checkpoints) applied(w *writer) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for range 2 {
		n := 0
		for n < len(c.list) && c.list[n].passed(w) {
			n++
		}
		if n > 0 {
			c.done = c.list[n-1].count
			c.free = append(c.free, c.list[:n]...)
			c.list = append(c.list[:0], c.list[n:]...)
		}
		if len(c.list) > 0 || w.written.Load() == c.done {
			return c.done
		}
		c.addLocked(w)
	}
	return c.done
}

// Reach returns a predicate that becomes true once all frames written to the slot so far are applied by the
// local index and by every peer with open replicas of the slot. Lapsed sessions are not waited for.
//
// This is weaker than acknowledgement: it ignores peers without open replicas, and owners that could not be
// fenced at the adoption. Use it only for conditions that concern nodes that know the slot's current ingest
// node. Call it from the goroutine that writes the frames.
func (w *writer) Reach(g indexer.GroupID, number indexer.Slot) func() bool {
	var waits []wait
	if s := w.f.table.Load().slots.get(g, number); s != nil {
		s.mu.Lock()
		for _, x := range *w.f.peers.counted.Load() {
			if x == x.peer.cur.Load() && (x.peer.index >= len(s.replicas) || s.replicas[x.peer.index].sess != x || s.replicas[x.peer.index].open.empty()) {
				continue
			}
			waits = append(waits, x.wait())
		}
		s.mu.Unlock()
	}
	local := w.local.AppendMark(nil)
	return func() bool {
		for _, x := range waits {
			if x.s.acked.Load() < x.n && !x.s.lapsed.Load() {
				return false
			}
		}
		return w.local.Passed(local)
	}
}
