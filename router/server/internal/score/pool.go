package score

import (
	"slices"
	"sync"
)

const (
	// maxSpareHashes bounds the buffer of an idle scorer beyond Config.Concurrency scorers.
	maxSpareHashes = 16 << 10
	// maxIdleHashes bounds the buffers of the others.
	maxIdleHashes = 160 << 10
)

// PoolConfig is the configuration of a Pool.
type PoolConfig struct {
	Node        Node
	Names       *Names
	NewSearcher func() Searcher
	Concurrency int // how many queries run at the same time
}

// Pool lends scorers to admitted queries. It is safe for concurrent use.
type Pool struct {
	cfg PoolConfig

	mu   sync.Mutex
	idle []*Scorer // the last is reused first, while its memory is in the CPU caches
}

// NewPool returns a pool without scorers. It makes them on demand.
func NewPool(cfg PoolConfig) *Pool { return &Pool{cfg: cfg} }

// Acquire returns a scorer for a request.
func (p *Pool) Acquire(r Borrower) (s *Scorer) {
	p.mu.Lock()
	if last := len(p.idle) - 1; last >= 0 {
		s = p.idle[last]
		p.idle = slices.Delete(p.idle, last, last+1)
	}
	p.mu.Unlock()
	if s == nil {
		s = p.newScorer()
	}
	s.request = r
	return s
}

func (p *Pool) newScorer() *Scorer {
	s := &Scorer{Searcher: p.cfg.NewSearcher(), node: p.cfg.Node, names: p.cfg.Names}
	s.OnWait(func() { s.request.BeforeWait() })
	return s
}

// Release takes a scorer back. Its result becomes invalid.
func (p *Pool) Release(s *Scorer) {
	s.behind.reset()
	s.request = nil
	hashes := max(s.longest, cap(s.locals))
	p.mu.Lock()
	keep := hashes <= maxSpareHashes || hashes <= maxIdleHashes && len(p.idle) < p.cfg.Concurrency
	if keep {
		p.idle = append(p.idle, s)
	}
	p.mu.Unlock()
	if !keep {
		s.Close()
	}
}

// Close closes the scorers. All must have been released.
func (p *Pool) Close() {
	for _, s := range p.idle {
		s.Close()
	}
	p.idle = nil
}
