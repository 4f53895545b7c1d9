package score

import (
	"slices"
	"sync"
)

const (
	// maxSpareHashes bounds the buffer of an idle searcher beyond Config.Concurrency searchers.
	maxSpareHashes = 16 << 10
	// maxIdleHashes bounds the buffers of the others.
	maxIdleHashes = 160 << 10
)

// Config is the configuration of a Pool.
type Config struct {
	Node        Node
	Names       *Names
	NewReader   func() Reader
	Concurrency int // how many queries run at the same time
}

// Pool lends searchers to admitted queries. It is safe for concurrent use.
type Pool struct {
	cfg Config

	mu   sync.Mutex
	idle []*Searcher // the last is reused first, while its memory is in the CPU caches
}

// NewPool returns a pool without searchers. It makes them on demand.
func NewPool(cfg Config) *Pool { return &Pool{cfg: cfg} }

// Acquire returns a searcher for a request.
func (p *Pool) Acquire(r Request) (s *Searcher) {
	p.mu.Lock()
	if last := len(p.idle) - 1; last >= 0 {
		s = p.idle[last]
		p.idle = slices.Delete(p.idle, last, last+1)
	}
	p.mu.Unlock()
	if s == nil {
		s = p.newSearcher()
	}
	s.request = r
	return s
}

func (p *Pool) newSearcher() *Searcher {
	s := &Searcher{Reader: p.cfg.NewReader(), node: p.cfg.Node, names: p.cfg.Names}
	s.OnWait(func() { s.request.BeforeWait() })
	return s
}

// Release takes a searcher back. Its result becomes invalid.
func (p *Pool) Release(s *Searcher) {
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

// Close closes the searchers. All must have been released.
func (p *Pool) Close() {
	for _, s := range p.idle {
		s.Close()
	}
	p.idle = nil
}
