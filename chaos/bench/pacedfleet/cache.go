package pacedfleet

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// request is a slice of the token pool, of which the first held blocks are cached.
type request struct {
	start, stored, held int
	begun, grown        time.Time    // of its first and its latest store
	kept                []blockRange // what a StateGroup without Interval has stored; only appended to
}

type blockRange struct{ from, to int }

// span is the blocks from to to-1 of the request at start. The system prompt has the start 0.
type span struct {
	start, from, to int
	marker          uint64       // the engine hash of a marker; 0 for other blocks
	hashes          []uint64     // of an Application's system prompt
	below           uint64       // the last of those, in its conversations
	kept            []blockRange // of the request
}

func (s span) len() int { return s.to - s.from }

func (s span) firstToken(pageSize int) int { return s.start + s.from*pageSize }

// hash returns the engine hash of a block.
func (s span) hash(block int) uint64 {
	if s.marker != 0 {
		return s.marker
	}
	if s.hashes != nil {
		return s.hashes[block]
	}
	x := (uint64(s.start)<<32 + uint64(block) + 1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>29) * 0xbf58476d1ce4e5b9
	return x ^ x>>32
}

// parent returns the engine hash of the block before the span; 0 = the root. A request begins below the first
// sharedBlocks of the system prompt.
func (s span) parent(sharedBlocks int) uint64 {
	switch {
	case s.from > 0:
		return s.hash(s.from - 1)
	case s.below != 0:
		return s.below
	case s.start == 0, s.marker != 0, s.hashes != nil, sharedBlocks == 0:
		return 0
	}
	return span{}.hash(sharedBlocks - 1)
}

// update is the content of a batch: any removals, then one store.
type update struct {
	tier    indexer.Tier
	removed []span
	stored  span
}

func (u *update) operations() int {
	n := u.stored.len()
	for _, s := range u.removed {
		n += s.len()
	}
	return n
}

// removedBlocks yields the evicted blocks in the engine's order: each request's last block first.
func (u *update) removedBlocks(yield func(s *span, block int) bool) {
	for i := range u.removed {
		s := &u.removed[i]
		for block := s.to - 1; block >= s.from; block-- {
			if !yield(s, block) {
				return
			}
		}
	}
}

// cache is one tier of a worker.
type cache struct {
	cached  []request // oldest first
	evicted request   // the last one that left completely
	held    int       // blocks of cached
}

func (w *worker) tier(t indexer.Tier) *cache {
	switch t {
	case indexer.Host:
		return &w.host
	case indexer.Disk:
		return &w.disk
	}
	return &w.cache
}

func (c *cache) newest() *request { return &c.cached[len(c.cached)-1] }

// grow evicts what no longer fits, and adds blocks to the newest request. A StateGroup keeps the last window of them.
func (c *cache) grow(tier indexer.Tier, blocks, window, capacity int) update {
	u := update{tier: tier}
	for c.held += blocks; c.held > capacity; {
		oldest := &c.cached[0]
		n := min(oldest.held, c.held-capacity)
		u.removed = append(u.removed, span{start: oldest.start, from: oldest.held - n, to: oldest.held, kept: oldest.kept})
		oldest.held, c.held = oldest.held-n, c.held-n
		if oldest.held == 0 {
			c.evicted, c.cached = *oldest, c.cached[1:]
		}
	}
	r := c.newest()
	end := r.held + blocks
	if window > 0 {
		r.kept = append(r.kept, blockRange{max(r.held, end-window), end})
	}
	u.stored = span{start: r.start, from: r.held, to: end, kept: r.kept}
	r.held, r.stored, r.grown = u.stored.to, u.stored.to, time.Now()
	return u
}

// find returns the request at start, which has no blocks if it is not cached.
func (c *cache) find(start int) request {
	if i := slices.IndexFunc(c.cached, func(r request) bool { return r.start == start }); i >= 0 {
		return c.cached[i]
	}
	return request{start: start}
}

func (c *cache) appendSpans(to []span) []span {
	for _, r := range c.cached {
		to = append(to, span{start: r.start, to: r.held})
	}
	return to
}

// hasFirstToken reports whether the request at start would share a block with a known one at page size 1.
func (c *cache) hasFirstToken(tokens []uint32, start int) bool {
	same := func(r request) bool { return tokens[r.start] == tokens[start] }
	return same(c.evicted) || slices.ContainsFunc(c.cached, same)
}
