package dump

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// walk is the progress of Next through a Cache. From each leaf it climbs to the first ancestor that it has visited, and
// then stores that path from the top down. A second pass begins at any block that is left, which covers blocks whose
// children were removed or form a cycle.
//
// Both passes run from the last block to the first. A dump begins with the device tier, whose blocks are thus stored
// last, so that a full node drops them last.
type walk struct {
	scanned uint32   // blocks that were tried as a beginning, in both passes
	climb   uint32   // the next block to add to path; 0 = the path is complete
	path    []uint32 // deepest first
	wanted  []uint32 // beginnings that replace the passes; see Restrict
}

// scansPerStep is how many blocks can be tried as a beginning for the cost of visiting one.
const scansPerStep = 16

// Piece is a reusable buffer for the result of Next.
type Piece struct {
	Events         []event.Event
	hashes, locals []uint64
}

// Next fills p with the next stores, at a cost of at most steps. Each block takes two steps. Next returns the unused
// steps, which are positive only if no block is left.
func (c *Cache) Next(p *Piece, steps int, blockSize uint32) (unused int) {
	p.Events = p.Events[:0]
	p.hashes = p.hashes[:0]
	p.locals = p.locals[:0]
	for w := &c.walk; steps > 0; {
		switch {
		case w.climb != 0:
			id := w.climb
			b := c.at(id)
			w.climb = 0
			if !b.visited && b.tiers != 0 {
				b.visited = true
				w.climb = b.parent
				w.path = append(w.path, id)
			}
			steps--
		case len(w.path) > 0:
			steps -= c.descend(p, steps, blockSize)
		case len(w.wanted) > 0:
			w.climb = w.wanted[0]
			w.wanted = w.wanted[1:]
		case w.scanned < 2*c.n:
			c.scan()
			steps--
		default:
			return steps
		}
	}
	return 0
}

// scan searches for the beginning of the next climb.
func (c *Cache) scan() {
	w := &c.walk
	for end := min(w.scanned+scansPerStep, 2*c.n); w.scanned < end && w.climb == 0; w.scanned++ {
		id := c.n - w.scanned%c.n
		if b := c.at(id); !b.visited && (!b.inner || w.scanned >= c.n) {
			w.climb = id
		}
	}
}

// descend appends stores for the top blocks of the path to p, and returns the number of blocks. It takes at most limit
// blocks, and only as long as the index lacks them in the same tiers.
func (c *Cache) descend(p *Piece, limit int, blockSize uint32) (n int) {
	w := &c.walk
	from := len(p.hashes)
	first := c.at(w.path[len(w.path)-1])
	lacking := first.tiers &^ first.indexed
	for ; n < limit && len(w.path) > 0; n++ {
		b := c.at(w.path[len(w.path)-1])
		if b.tiers&^b.indexed != lacking {
			break
		}
		p.hashes = append(p.hashes, b.hash)
		p.locals = append(p.locals, b.local)
		w.path = w.path[:len(w.path)-1]
	}
	ev := event.Event{Kind: event.Stored, Group: -1, BlockSize: blockSize, Hashes: p.hashes[from:], Locals: new(p.locals[from:])}
	if first.parent != 0 {
		ev.HasParent = true
		ev.Parent = c.at(first.parent).hash
	}
	for tier := range indexer.Tier(indexer.NumTiers) {
		if lacking.Has(tier) {
			ev.Tier = tier
			p.Events = append(p.Events, ev)
		}
	}
	return n
}
