package dump

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// walk is the progress of Next. It climbs from each leaf to the first visited ancestor, and stores that path from
// the top. A second pass begins at any block, for those whose children were removed or form a cycle.
//
// The passes run backward. A dump begins with the device tier, which a full node should drop last.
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

// Next fills p with the next stores. Each block takes two steps. It returns the unused steps, which are positive
// only if no block is left.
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

// descend stores the top blocks of the path that the same tiers lack, at most limit, and returns their number.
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
