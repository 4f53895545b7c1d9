package dump

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/budget"
)

const (
	// maxShared limits Allowance on a node with up to budget.SmallNode loops. More memory would not load dumps any
	// faster there.
	maxShared = 256 << 20
	pollEvery = 10 * time.Millisecond
)

// free returns the bytes of the node's memory budget that are not in use. Without a budget, there is no limit.
func free(u budget.Usage) uint64 {
	if u.Budget == 0 {
		return math.MaxInt64
	}
	return u.Usable() - min(u.Usable(), u.Needed)
}

// Allowance returns the bytes that concurrent dumps, or concurrent full replays, may take together. A single one may
// always run, even if it is larger.
func Allowance(u budget.Usage, loops int) uint64 {
	most := maxShared / budget.SmallNode * uint64(max(loops, budget.SmallNode))
	return min(max(free(u)/8, u.Budget/64), most)
}

// largest returns the bytes that a single Cache may take. That is half of the free memory, because its blocks need as
// much again in the index. On a full node it is the margin of the budget.
func largest(u budget.Usage) uint64 { return max(free(u)/2, u.Budget-u.Usable()) }

// Pool limits the memory that the open caches of a node take together. It is safe for concurrent use.
type Pool struct {
	Usage func() budget.Usage
	Loops int // the number of the node's loops

	mu            sync.Mutex // guards the fields below
	shared, large uint64     // bytes of the open caches; see reserve
	garbage       uint64     // bytes of those that have ended since TakeGarbage
}

// Open waits until a cache for the expected blocks fits beside the others. The cache counts until ctx ends.
func (p *Pool) Open(ctx context.Context, expected uint64) (*Cache, error) {
	for {
		u := p.Usage()
		limit := largest(u) / BlockBytes
		if release := p.reserve(min(expected, limit)*BlockBytes, Allowance(u, p.Loops)); release != nil {
			context.AfterFunc(ctx, release)
			return NewCache(expected, limit), nil
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(pollEvery):
		}
	}
}

// reserve counts the bytes of a new cache, and returns the function that releases them, or nil if they do not fit. One
// cache at a time may be larger than the allowance. It does not count against the other caches, so a large, slow worker
// delays no small one.
func (p *Pool) reserve(bytes, allowance uint64) (release func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	account := &p.shared
	switch {
	case bytes > allowance && p.large == 0:
		account = &p.large
	case p.shared+bytes > allowance:
		return nil
	}
	*account += bytes
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		*account -= bytes
		p.garbage += bytes
	}
}

// TakeGarbage reports whether a garbage collection would be worthwhile, and resets the count if so. That is the case
// when no cache is open and the ended caches had at least the given bytes. During a long series of loads, it is also
// the case after each maxShared bytes.
func (p *Pool) TakeGarbage(bytes uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	due := p.shared+p.large == 0 && p.garbage >= bytes || p.garbage >= maxShared
	if due {
		p.garbage = 0
	}
	return due
}
