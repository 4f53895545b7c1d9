package catalog

import "fmt"

// Traits are the properties of a group's engines that queries depend on. Ingest nodes learn
// them from events. They only grow while the group exists.
type Traits struct {
	// Hybrid: some engine has sliding-window or Mamba cache groups (indexer.HybridAnchor).
	Hybrid bool `msgpack:"Hybrid,omitempty"`
	// Lookahead is the number of tokens after a block that its hash covers, if more than one.
	// See Group.Bigram for one token.
	Lookahead uint32 `msgpack:"Lookahead,omitempty"`
	// Chunk is the number of blocks that lower tiers store and load as a unit, if more than one.
	Chunk uint32 `msgpack:"Chunk,omitempty"`
	// MinLoad is the least number of blocks that an engine loads from a lower tier.
	MinLoad uint32 `msgpack:"MinLoad,omitempty"`
}

// Merge returns the larger value of each trait.
func (t Traits) Merge(o Traits) Traits {
	return Traits{
		Hybrid: t.Hybrid || o.Hybrid, Lookahead: max(t.Lookahead, o.Lookahead),
		Chunk: max(t.Chunk, o.Chunk), MinLoad: max(t.MinLoad, o.MinLoad),
	}
}

// Learn merges traits into those of a group.
func (c *Catalog) Learn(index uint64, id uint32, t Traits) error {
	for _, g := range c.groups {
		if g.id != id {
			continue
		}
		if merged := g.traits.Merge(t); merged != g.traits {
			c.changed(index)
			g.traits = merged
		}
		return nil
	}
	return fmt.Errorf("%w: group %d", ErrNotFound, id)
}
