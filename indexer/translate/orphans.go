package translate

import (
	"maps"
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// orphanTable holds the stored blocks whose parent is not mapped, usually because the parent's store was missed or its
// block was dropped. The table keeps their tokens, because their local hashes depend on the parent's namespace. It is
// limited in blocks and in bytes, and evicts the oldest blocks first. Consecutive orphans of one event share an
// orphanGroup, which is freed with the last of them.
type orphanTable struct {
	blocks   map[uint64]orphan     // by engine hash
	children map[uint64]uint64     // first orphan of each parent hash
	order    []orphanStamp         // insertion order; may have stale entries of removed orphans
	head     int                   // entries of order before this index are consumed
	stamp    uint64                // last stamp assigned
	held     [indexer.NumTiers]int // number of orphans per tier
	max      int                   // Config.MaxOrphanBlocks
	peak     int                   // most orphans since the maps were allocated; Go maps never shrink
	content  int64                 // bytes of all groups
	charged  int64                 // bytes currently charged to budget
	budget   *Headroom             // Config.OrphanHeadroom
}

// orphan is one block in the orphanTable. The orphans of one parent form a doubly linked list.
type orphan struct {
	parent uint64           // engine hash of the parent
	next   uint64           // next sibling; valid only if more is set
	prev   uint64           // previous sibling; invalid for the first
	stamp  uint64           // identifies the orphan's current entry in order
	group  *orphanGroup     // holds the block's content
	index  uint32           // index of the block in that content
	tiers  indexer.TierMask // tiers that hold the block
	more   bool             // there is a next sibling
}

// orphanGroup is the copied content of consecutive orphans from one event.
type orphanGroup struct {
	content    blockhash.Content
	lora, salt string // as given in the event; empty = not given
	refs       int    // orphans that use the group
}

// orphanStamp is an entry of orphanTable.order. batch is the sequence of the batch that stored the orphan.
type orphanStamp struct{ hash, stamp, batch uint64 }

// The estimated overhead per orphan and per group, without content. An orphan has an entry in order and in
// both maps, which are half empty after they grow.
const (
	orphanBytes = 256
	groupBytes  = 160
)

func newOrphanTable(max int, budget *Headroom) orphanTable {
	return orphanTable{blocks: map[uint64]orphan{}, children: map[uint64]uint64{}, max: max, budget: budget}
}

func (p *orphanTable) len() int { return len(p.blocks) }

// bytes returns an estimate of the table's memory that tends to be too high.
func (p *orphanTable) bytes() int64 { return int64(p.peak)*orphanBytes + p.content }

// charge updates the budget to the table's current size.
func (p *orphanTable) charge() {
	if n := p.bytes(); n != p.charged {
		p.budget.add(n - p.charged)
		p.charged = n
	}
}

func (g *orphanGroup) bytes() int64 {
	c := &g.content
	content := int64(cap(c.Tokens))*4 + int64(cap(c.Locals))*8
	items := int64(cap(c.Multimodal)) * int64(unsafe.Sizeof(blockhash.Item{}))
	return groupBytes + content + items + int64(len(g.lora)+len(g.salt))
}

func (p *orphanTable) has(h uint64) bool {
	_, ok := p.blocks[h]
	return ok
}

func (p *orphanTable) get(h uint64) (orphan, bool) {
	o, ok := p.blocks[h]
	return o, ok
}

func (p *orphanTable) holds(h uint64, tier indexer.Tier) bool { return p.blocks[h].tiers.Has(tier) }

func (p *orphanTable) firstChild(parent uint64) (uint64, bool) {
	c, ok := p.children[parent]
	return c, ok
}

// addTier adds a tier to an orphan. It returns false if the hash is no orphan.
func (p *orphanTable) addTier(h uint64, tier indexer.Tier) bool {
	o, ok := p.blocks[h]
	if ok && !o.tiers.Has(tier) {
		o.tiers |= tier.Mask()
		p.blocks[h] = o
		p.held[tier]++
	}
	return ok
}

// newGroup copies the content of blocks [i, j) of an event for refs orphans.
func (p *orphanTable) newGroup(s *Store, i, j, refs int) *orphanGroup {
	g := &orphanGroup{content: cloneContent(subContent(s.Content, i, j)), lora: s.Lora, salt: s.Salt, refs: refs}
	p.content += g.bytes()
	return g
}

// insert adds a hash as the first orphan of its parent. Its content is block index of group, and batch is the sequence
// of the batch that stored it.
func (p *orphanTable) insert(h, parent uint64, group *orphanGroup, index uint32, tier indexer.Tier, batch uint64) {
	p.stamp++
	first, more := p.children[parent]
	p.blocks[h] = orphan{
		parent: parent,
		next:   first,
		more:   more,
		stamp:  p.stamp,
		group:  group,
		index:  index,
		tiers:  tier.Mask(),
	}
	p.children[parent] = h
	p.held[tier]++
	if more {
		b := p.blocks[first]
		b.prev = h
		p.blocks[first] = b
	}
	p.order = append(p.order, orphanStamp{h, p.stamp, batch})
	p.peak = max(p.peak, len(p.blocks))
}

// remove removes an orphan from all tiers. It ignores any other hash.
func (p *orphanTable) remove(h uint64) {
	o, ok := p.get(h)
	if !ok {
		return
	}
	delete(p.blocks, h)
	for tiers := o.tiers; tiers != 0; tiers &= tiers - 1 {
		p.held[lowest(tiers)]--
	}
	if first := p.children[o.parent]; first != h {
		b := p.blocks[o.prev]
		b.next = o.next
		b.more = o.more
		p.blocks[o.prev] = b
	} else if o.more {
		p.children[o.parent] = o.next
	} else {
		delete(p.children, o.parent)
	}
	if o.more {
		b := p.blocks[o.next]
		b.prev = o.prev
		p.blocks[o.next] = b
	}
	o.group.refs--
	if o.group.refs == 0 {
		p.content -= o.group.bytes()
	}
	if p.peak > 4*len(p.blocks)+64 {
		p.shrinkMaps()
	}
	p.charge()
}

// shrinkMaps reallocates the maps and order, to release the memory of removed orphans.
func (p *orphanTable) shrinkMaps() {
	blocks := p.blocks
	children := p.children
	p.blocks = make(map[uint64]orphan, len(blocks))
	p.children = make(map[uint64]uint64, len(children))
	maps.Copy(p.blocks, blocks)
	maps.Copy(p.children, children)
	p.peak = len(blocks)
	p.compactOrder(slices.Grow([]orphanStamp(nil), len(blocks)))
}

// compactOrder replaces order by its entries that are not stale, appended to the slice to.
func (p *orphanTable) compactOrder(to []orphanStamp) {
	for _, e := range p.order[p.head:] {
		if o, ok := p.blocks[e.hash]; ok && o.stamp == e.stamp {
			to = append(to, e)
		}
	}
	p.order = to
	p.head = 0
}

// oldest returns the batch that stored the oldest orphan.
func (p *orphanTable) oldest() (batch uint64, ok bool) {
	for ; p.head < len(p.order) && len(p.blocks) > 0; p.head++ {
		e := p.order[p.head]
		if o, ok := p.blocks[e.hash]; ok && o.stamp == e.stamp {
			return e.batch, true
		}
	}
	return 0, false
}

// shrink evicts the oldest orphans until the table is within its limits, and returns their number.
func (p *orphanTable) shrink(copies *copyCounts) (lost int) {
	p.charge()
	for len(p.blocks) > p.max || len(p.blocks) > 0 && p.budget.full() {
		e := p.order[p.head]
		p.head++
		if o, ok := p.blocks[e.hash]; ok && o.stamp == e.stamp {
			p.remove(e.hash)
			copies.forget(e.hash)
			lost++
		}
	}
	// Keep stale entries from accumulating when orphans are attached or removed instead of evicted.
	if len(p.order)-p.head > 2*len(p.blocks)+1024 || p.head > len(p.order)/2 {
		p.compactOrder(p.order[:0])
	}
	return lost
}

// dropTier removes an orphan from one tier.
func (p *orphanTable) dropTier(h uint64, tier indexer.Tier) {
	if o := p.blocks[h]; o.tiers == tier.Mask() {
		p.remove(h)
	} else if o.tiers.Has(tier) {
		o.tiers &^= tier.Mask()
		p.blocks[h] = o
		p.held[tier]--
	}
}

// clear removes all orphans from one tier or from all tiers.
func (p *orphanTable) clear(tier indexer.Tier) {
	if tier == indexer.AllTiers {
		p.budget.add(-p.charged)
		*p = newOrphanTable(p.max, p.budget)
		return
	}
	if p.held[tier] == 0 {
		return
	}
	for h := range p.blocks {
		p.dropTier(h, tier)
	}
}

func cloneContent(c blockhash.Content) blockhash.Content {
	if c.Locals != nil {
		return blockhash.Content{Locals: slices.Clone(c.Locals)}
	}
	c.Tokens = slices.Clone(c.Tokens)
	c.Multimodal = slices.Clone(c.Multimodal)
	return c
}
