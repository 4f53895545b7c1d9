package dump

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/event"
)

// maxBranches limits the conversations that a Demand follows.
const maxBranches = 128

// Demand records the conversations that an engine continues below blocks which a memory limit has dropped from the
// index. Their stores are orphans. A full node cannot load a whole dump, but can load the prefixes of these
// conversations; see Restrict. The zero value has no conversations.
type Demand struct {
	branches []branch // oldest first
	shared   bool
}

// branch is one conversation's consecutive orphans: the engine hashes of their parent, and of the first and last of
// them.
type branch struct{ parent, first, last uint64 }

// Note records a store that has become orphans.
func (d *Demand) Note(ev *event.Event) {
	next := branch{parent: ev.Parent, first: ev.Hashes[0], last: ev.Hashes[len(ev.Hashes)-1]}
	for i, b := range slices.Backward(d.branches) {
		switch {
		case b.first == next.first, b.last == next.last: // the same blocks in another tier
			return
		case b.last == next.parent:
			d.branches[i].last = next.last
			return
		case b.parent == next.parent:
			d.shared = true
		}
	}
	if len(d.branches) == maxBranches {
		d.branches = slices.Delete(d.branches, 0, 1)
	}
	d.branches = append(d.branches, next)
}

// Shared reports whether several conversations have begun below the same missing block, which is then a shared prefix.
// Only such a prefix is worth a dump while a node is full, because single conversations continue below dropped blocks
// all the time.
func (d *Demand) Shared() bool { return d.shared }

// Restrict makes Next return only the paths that lead to the conversations of d, the newest last.
func (c *Cache) Restrict(d Demand) {
	c.walk.scanned = 2 * c.n
	for _, b := range d.branches {
		c.walk.wanted = append(c.walk.wanted, *c.entry(b.last), *c.entry(b.parent)) // the end may be evicted
	}
}
