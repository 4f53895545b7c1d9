package dump

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/budget"
)

const (
	// maxShared limits Allowance up to budget.SmallNode loops. More would not load such a node any faster.
	maxShared = 256 << 20
	pollEvery = 10 * time.Millisecond
)

func free(u budget.Usage) uint64 {
	if u.Budget == 0 {
		return math.MaxInt64
	}
	return u.Usable() - min(u.Usable(), u.Needed)
}

// Allowance returns the bytes that concurrent dumps, or concurrent full replays, may take. One may always run.
func Allowance(u budget.Usage, loops int) uint64 {
	most := maxShared / budget.SmallNode * uint64(max(loops, budget.SmallNode))
	return min(max(free(u)/8, u.Budget/64), most)
}

// largest returns the bytes that a single cache may take. Its blocks need as much again in the index. A full node
// has only the margin of its budget.
func largest(u budget.Usage) uint64 { return max(free(u)/2, u.Budget-u.Usable()) }

// Pool admits the caches of a node. It is safe for concurrent use.
type Pool struct {
	Usage func() budget.Usage
	Loops int // of the node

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

// reserve returns nil if the bytes do not fit. One cache may exceed the allowance. It does not count against the
// others, so a large, slow worker delays no small one.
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

// TakeGarbage reports, once, that no cache is open and that the ended ones had at least these bytes. During a long
// load it also reports each maxShared bytes.
func (p *Pool) TakeGarbage(bytes uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	due := p.shared+p.large == 0 && p.garbage >= bytes || p.garbage >= maxShared
	if due {
		p.garbage = 0
	}
	return due
}
