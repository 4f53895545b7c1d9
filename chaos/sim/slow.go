package sim

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// slow adds latency to an index. Writes are applied after a delay (slowwriter.go), and a query
// can be in progress when a fault occurs. Dumps are immediate and contain the frames applied so far.
//
// While its node is paused, queries block, and the reference index applies nothing.
type slow struct {
	indexer.Index
	lanes     int                  // that slowWriter imitates; 0 for the tree, which has its own
	pauseLeft func() time.Duration // the rest of the node's pause
	stall     func() time.Duration // the rest of a stall, which delays only writes
	mu        struct {
		sync.Mutex
		rng     *rand.Rand
		steps   []uint64 // by lane: how often a writer's queue was applied
		waiting []int    // by lane: the writers that have woken it
	}
}

func newSlow(x indexer.Index, p *process) *slow {
	w := p.node.w
	s := &slow{Index: x, stall: p.stall}
	s.pauseLeft = func() time.Duration { return w.net.pauseLeft(p.node.name) }
	if !w.cfg.Tree {
		s.lanes = max(1, w.cfg.Lanes)
	}
	s.mu.rng = rand.New(rand.NewPCG(w.cfg.Seed+p.boot, 6))
	s.mu.steps = make([]uint64, s.lanes)
	s.mu.waiting = make([]int, s.lanes)
	return s
}

// latency returns the delay of one operation: usually zero, but sometimes long enough for a message round
// trip. It lasts at least until the node's pause ends.
func (x *slow) latency() time.Duration {
	x.mu.Lock()
	defer x.mu.Unlock()
	d := time.Duration(0)
	switch n := x.mu.rng.IntN(20); {
	case n == 0:
		d = time.Duration(x.mu.rng.Int64N(int64(30 * time.Millisecond)))
	case n < 8:
		d = time.Duration(x.mu.rng.Int64N(int64(2 * time.Millisecond)))
	}
	return max(d, x.pauseLeft())
}

// AppendProgress implements indexer.Index.
func (x *slow) AppendProgress(dst []indexer.Progress) []indexer.Progress {
	x.mu.Lock()
	defer x.mu.Unlock()
	for lane, steps := range x.mu.steps {
		dst = append(dst, indexer.Progress{Steps: steps, Idle: x.mu.waiting[lane] == 0})
	}
	return x.Index.AppendProgress(dst)
}

// note adds to a lane's number of waiting writers and to its step count.
func (x *slow) note(lane, waiting int, steps uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.waiting[lane] += waiting
	x.mu.steps[lane] += steps
}

// NewWriter implements indexer.Index.
func (x *slow) NewWriter() indexer.Writer {
	inner := x.Index.NewWriter()
	if x.lanes == 0 {
		return &lateWaker{Writer: inner, x: x, turn: make(chan struct{}, 1)}
	}
	return newSlowWriter(x, inner)
}

// NewReader implements indexer.Index.
func (x *slow) NewReader() indexer.Reader {
	return slowReader{x.Index.NewReader(), x}
}

type slowReader struct {
	indexer.Reader
	x *slow
}

// MatchSets implements indexer.Reader.
func (r slowReader) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	time.Sleep(r.x.latency())
	r.Reader.MatchSets(q, want, out)
	time.Sleep(r.x.latency())
}
