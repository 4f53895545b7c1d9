package model

import "slices"

// Config selects the semantics of a model.
type Config struct {
	// CountCopies makes a claim end only after as many removals as stores.
	CountCopies bool
}

// Model is the expected content of one index group. H identifies a holder.
type Model[H comparable] struct {
	config  Config
	paths   paths // paths of local hashes, shared by all holders
	holders map[H]*holder
}

// New returns a model without holders.
func New[H comparable](c Config) *Model[H] {
	return &Model[H]{config: c, paths: newPaths(), holders: map[H]*holder{}}
}

// path is the ID of an interned sequence of hashes; 0 is the empty one. Paths are never freed and IDs are not
// hashes, so equal IDs mean equal paths.
type path int

type edge struct {
	above path
	block uint64
}

// paths interns paths. Each path is its parent path plus one block.
type paths struct {
	number map[edge]path
	edges  []edge // by path
}

func newPaths() paths { return paths{number: map[edge]path{}, edges: make([]edge, 1)} }

// child returns the path that extends above by one block.
func (p *paths) child(above path, block uint64) path {
	e := edge{above, block}
	n, ok := p.number[e]
	if !ok {
		n = path(len(p.edges))
		p.edges = append(p.edges, e)
		p.number[e] = n
	}
	return n
}

// blocks returns the blocks of a path.
func (p *paths) blocks(n path) []uint64 {
	reversed := make([]uint64, 0, 64) // on the stack
	for ; n != 0; n = p.edges[n].above {
		reversed = append(reversed, p.edges[n].block)
	}
	slices.Reverse(reversed)
	return append([]uint64(nil), reversed...)
}

// claim is one engine hash of a holder, in all the tiers that it is held in.
type claim struct {
	at        path // path of local hashes
	lineage   path // path of engine hashes, starting at the namespace's root
	namespace namespace
	copies    [NumTiers]int // 0 means not held in that tier
}

func (c *claim) live() bool { return c.copies != [NumTiers]int{} }

// holder is the content of one cache.
type holder struct {
	claims  map[uint64]*claim          // by engine hash
	cover   map[path]*[NumTiers]int    // live claims on a path, by tier
	orphans map[uint64]*orphan         // by engine hash
	waiting map[uint64]map[uint64]bool // parent -> orphans below it
	tainted map[uint64]bool            // hashes from or below a contradiction
	// reachable maps each reachable path of the device tier to its reachable children.
	reachable map[path]map[path]bool
	// lineages interns the paths of engine hashes. roots numbers the namespaces, which are their roots.
	lineages paths
	roots    map[namespace]uint64
}

func (m *Model[H]) holder(h H) *holder {
	o := m.holders[h]
	if o == nil {
		o = newHolder()
		m.holders[h] = o
	}
	return o
}

func newHolder() *holder {
	return &holder{
		claims: map[uint64]*claim{}, cover: map[path]*[NumTiers]int{},
		orphans: map[uint64]*orphan{}, waiting: map[uint64]map[uint64]bool{}, tainted: map[uint64]bool{},
		reachable: map[path]map[path]bool{}, lineages: newPaths(), roots: map[namespace]uint64{},
	}
}

// Apply applies one event of a holder. Events must be applied in the engine's order. It returns false if it
// rejects the event as a contradiction.
func (m *Model[H]) Apply(h H, e Event) bool {
	o := m.holder(h)
	switch e.Kind {
	case Stored:
		if e.Placeholder {
			m.placeholder(o, &e)
			return true
		}
		return m.store(o, &e)
	case Removed:
		for _, hash := range e.Engines {
			o.remove(hash, e.Tier, m.config.CountCopies)
		}
	case Cleared:
		o.clear(e.Tier)
	}
	return true
}

// Remove deletes a holder, as when its rank is unregistered or its incarnation ends.
func (m *Model[H]) Remove(h H) { delete(m.holders, h) }

// Holders returns the holders that have had an event and have not been removed since.
func (m *Model[H]) Holders() []H {
	out := make([]H, 0, len(m.holders))
	for h := range m.holders {
		out = append(out, h)
	}
	return out
}

// hold adds a tier to a claim. If count is set, a repeated store adds a copy.
func (o *holder) hold(c *claim, tier int, count bool) {
	if c.copies[tier] > 0 {
		if count {
			c.copies[tier]++
		}
		return
	}
	c.copies[tier] = 1
	if o.cover[c.at] == nil {
		o.cover[c.at] = new([NumTiers]int)
	}
	o.cover[c.at][tier]++
}

// remove ends the claim of a hash in one tier. If count is set, it removes only one copy.
func (o *holder) remove(hash uint64, tier int, count bool) {
	if w := o.orphans[hash]; w != nil {
		if w.copies[tier] > 0 {
			w.copies[tier]--
			if !count {
				w.copies[tier] = 0
			}
		}
		if w.copies == [NumTiers]int{} {
			o.unwait(hash)
		}
		return
	}
	c := o.claims[hash]
	if c == nil || c.copies[tier] == 0 {
		return
	}
	if count && c.copies[tier] > 1 {
		c.copies[tier]--
		return
	}
	o.end(hash, c, tier)
}

func (o *holder) end(hash uint64, c *claim, tier int) {
	c.copies[tier] = 0
	if o.cover[c.at][tier]--; *o.cover[c.at] == [NumTiers]int{} {
		delete(o.cover, c.at)
	}
	if !c.live() {
		delete(o.claims, hash)
	}
	if tier == Device && !o.holds(c.at, Device) {
		o.detach(c.at)
	}
}

func (o *holder) clear(tier int) {
	for t := range NumTiers {
		if tier != AllTiers && tier != t {
			continue
		}
		for hash, c := range o.claims {
			if c.copies[t] > 0 {
				o.end(hash, c, t)
			}
		}
		for hash, w := range o.orphans {
			if w.copies[t] = 0; w.copies == [NumTiers]int{} {
				o.unwait(hash)
			}
		}
	}
}

func (o *holder) holds(at path, tier int) bool {
	c := o.cover[at]
	return c != nil && c[tier] > 0
}
