package goodput

import (
	"sort"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// blockTokens is the simulated engines' block size. Block hashes double as the policy's checkpoints.
const blockTokens = policy.Stride

// A segment is a maximal run of blocks inside which no prompt of the workload branches or ends.
// Blocks are evicted tail first, so a cache always holds a prefix of each segment, and one
// counter per segment is exact.
type segment struct {
	id       int32 // from 1
	from, to int32 // block positions
}

// segmentize sets the path of each request, and returns the number of segments.
func segmentize(requests []request) int {
	type node struct {
		segment
		blocks []uint64 // of a prompt that contains it
	}
	nodes := map[uint64]*node{} // by first block
	add := func(blocks []uint64, from, to int) {
		nodes[blocks[from]] = &node{segment{int32(len(nodes) + 1), int32(from), int32(to)}, blocks}
	}
	for _, r := range requests {
		for at := 0; at < len(r.blocks); {
			n := nodes[r.blocks[at]]
			if n == nil {
				add(r.blocks, at, len(r.blocks))
				break
			}
			from := at
			at += sort.Search(min(int(n.to), len(r.blocks))-from, func(i int) bool { return n.blocks[from+i] != r.blocks[from+i] })
			if at < int(n.to) {
				add(n.blocks, at, int(n.to))
				n.to = int32(at)
			}
		}
	}
	for i := range requests {
		r := &requests[i]
		for at := int32(0); int(at) < len(r.blocks); at = r.path[len(r.path)-1].to {
			r.path = append(r.path, nodes[r.blocks[at]].segment)
		}
	}
	return len(nodes)
}

// cache is one engine's KV memory. It evicts the least recently released blocks.
//
// On a hybrid model, a hit ends at a checkpoint. As in vLLM, a request leaves one at the end of its
// prompt, and one where it left the cached blocks. Checkpoints take no memory here, and last as long as their block.
type cache struct {
	hybrid   bool
	entries  []entry // by segment ID; entry 0 heads the ring of idle segments, oldest first
	capacity int32   // blocks
	used     int32   // blocks of running requests
	idle     int32   // cached blocks that no request uses
}

type entry struct {
	blocks, users int32
	prev, next    int32 // while it has blocks and no users
	checkpoint    int32 // its blocks before its last checkpoint; 0 = none
}

// lease is a running request's memory.
type lease struct {
	segments int   // leading segments of its path that it uses
	shared   int32 // its blocks in those segments
	private  int32 // its other blocks: the rest of the prompt, and the output
	junction int32 // its leading blocks that were cached at admission
}

func newCache(segments, tokens int, hybrid bool) cache {
	return cache{hybrid: hybrid, entries: make([]entry, segments+1), capacity: int32(tokens / blockTokens)}
}

// match returns the leading blocks of a prompt that it can reuse, and those that are cached.
func (c *cache) match(path []segment) (hit, blocks int32) {
	for _, s := range path {
		e := &c.entries[s.id]
		blocks += e.blocks
		if e.checkpoint > 0 {
			hit = s.from + e.checkpoint
		}
		if blocks < s.to {
			break
		}
	}
	if !c.hybrid {
		hit = blocks
	}
	return hit, blocks
}

// admit reserves blocks in all for a request. A request that is alone may exceed the capacity.
func (c *cache) admit(path []segment, blocks int32) (l lease, ok bool) {
	l.shared, l.junction = c.match(path)
	l.private = blocks - l.shared
	needed := l.private
	for ; l.segments < len(path) && path[l.segments].from < l.shared; l.segments++ {
		if e := &c.entries[path[l.segments].id]; e.users == 0 {
			needed += e.blocks
		}
	}
	if c.used > 0 && c.used+needed > c.capacity {
		return lease{}, false
	}
	for _, s := range path[:l.segments] {
		c.use(s.id)
	}
	c.used += l.private
	for c.idle > 0 && c.used+c.idle > c.capacity {
		oldest := c.entries[0].next
		e := &c.entries[oldest]
		evicted := min(e.blocks, c.used+c.idle-c.capacity)
		e.blocks, c.idle = e.blocks-evicted, c.idle-evicted
		if e.checkpoint > e.blocks {
			e.checkpoint = 0
		}
		if e.blocks == 0 {
			c.unlink(oldest)
		}
	}
	return l, true
}

// store makes a request's leading blocks reusable. Those that are cached already free its copies.
func (c *cache) store(path []segment, l *lease, blocks int32) {
	if blocks <= l.shared {
		return
	}
	for i := max(l.segments-1, 0); i < len(path) && path[i].from < blocks; i++ {
		s := path[i]
		if i == l.segments {
			c.use(s.id)
			l.segments++
		}
		e := &c.entries[s.id]
		added := max(min(blocks, s.to)-s.from-e.blocks, 0)
		e.blocks, c.used = e.blocks+added, c.used+added
		for _, at := range [...]int32{l.junction, path[len(path)-1].to} {
			if at > max(s.from, l.shared) && at <= min(s.to, blocks) {
				e.checkpoint = max(e.checkpoint, at-s.from)
			}
		}
	}
	c.used -= blocks - l.shared
	l.shared, l.private = blocks, l.private-(blocks-l.shared)
}

func (c *cache) release(path []segment, l lease) {
	c.used -= l.private
	for i := l.segments - 1; i >= 0; i-- {
		id := path[i].id
		e, head := &c.entries[id], &c.entries[0]
		if e.users--; e.users == 0 {
			c.used, c.idle = c.used-e.blocks, c.idle+e.blocks
			e.prev, e.next = head.prev, 0
			c.entries[head.prev].next, head.prev = id, id
		}
	}
}

// writeThrough stores a whole prompt in a tier that runs no requests, and returns the blocks that it could reuse.
func (c *cache) writeThrough(path []segment) (hit int32) {
	if len(path) == 0 {
		return 0
	}
	blocks := path[len(path)-1].to
	l, _ := c.admit(path, blocks) // it is alone
	hit = l.shared
	c.store(path, &l, blocks)
	c.release(path, l)
	return hit
}

func (c *cache) use(id int32) {
	e := &c.entries[id]
	if e.users == 0 && e.blocks > 0 {
		c.unlink(id)
		c.used, c.idle = c.used+e.blocks, c.idle-e.blocks
	}
	e.users++
}

func (c *cache) unlink(id int32) {
	e := c.entries[id]
	c.entries[e.prev].next, c.entries[e.next].prev = e.next, e.prev
}
