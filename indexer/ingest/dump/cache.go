// Package dump holds the dump of an engine's whole cache, as a Dynamo worker sends it, until the slot has indexed it.
//
// A dump lists blocks in no order, so none can be indexed before the last has arrived. A Cache keeps the blocks in a
// seventh of the bytes that a lower tier takes on the wire. It returns them in pieces, with parents before their
// children and in the longest possible stores. A Pool bounds the memory of all caches of a node, and Headroom decides
// whether the nodes have the memory for a dump at all.
package dump

import (
	"math/bits"
	"math/rand/v2"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// BlockBytes is the memory of a Cache per block: the block, and two table entries.
const BlockBytes = 24 + 2*4

const chunkBlocks = 1 << 10

// block is a hash that an event has named. A block without tiers was removed, or is only known as a parent.
type block struct {
	hash, local    uint64
	parent         uint32           // the ID of the parent; 0 = the root
	tiers, indexed indexer.TierMask // the tiers that hold the block in the engine, and those that the index has already
	inner, visited bool             // the block has had a child, and the walk has reached it
}

// Cache holds the blocks that remain after a sequence of events. The caller adds the dump's batches with Add, compares
// the slot's blocks with Keep, and reads the missing stores with Next. One goroutine at a time may use a Cache.
type Cache struct {
	Skipped event.SkipCounts // the events that the decoder has skipped in the added batches
	Omitted uint64           // blocks that exceeded the limit

	chunks []*[chunkBlocks]block // by ID, from 1
	table  []uint32              // IDs by hash, with linear probing
	mul    uint64                // random, so that an engine cannot force collisions
	n      uint32                // the highest ID
	limit  uint32                // the highest ID allowed
	held   uint64                // blocks with a tier
	walk   walk
}

// NewCache returns a cache for about expected blocks. It omits those beyond limit.
func NewCache(expected, limit uint64) *Cache {
	limit = min(limit, 1<<30)
	return &Cache{table: make([]uint32, 2*min(expected, limit)+8), mul: rand.Uint64() | 1, limit: uint32(limit)}
}

// Blocks returns the number of blocks that the engine holds.
func (c *Cache) Blocks() uint64 { return c.held + c.Omitted }

func (c *Cache) at(id uint32) *block { return &c.chunks[id/chunkBlocks][id%chunkBlocks] }

// entry returns the table entry of a hash, which is 0 if the hash is new.
func (c *Cache) entry(hash uint64) *uint32 {
	mixed := hash * c.mul
	i, _ := bits.Mul64((mixed^mixed>>32)*c.mul, uint64(len(c.table)))
	for c.table[i] != 0 && c.at(c.table[i]).hash != hash {
		i++
		if i == uint64(len(c.table)) {
			i = 0
		}
	}
	return &c.table[i]
}

// intern returns the ID of a hash, or 0 if it is new and the cache is full.
func (c *Cache) intern(hash uint64) uint32 {
	if int(c.n) > len(c.table)/4*3 {
		c.table = make([]uint32, 2*len(c.table))
		for id := uint32(1); id <= c.n; id++ {
			*c.entry(c.at(id).hash) = id
		}
	}
	e := c.entry(hash)
	if *e == 0 && c.n < c.limit {
		c.n++
		if int(c.n/chunkBlocks) == len(c.chunks) {
			c.chunks = append(c.chunks, new([chunkBlocks]block))
		}
		*e = c.n
		*c.at(c.n) = block{hash: hash}
	}
	return *e
}

// Add applies a batch whose stores have local hashes. It must precede Keep and Next.
func (c *Cache) Add(b *event.Batch) {
	for reason, n := range b.Skipped {
		c.Skipped[reason] += n
	}
	for i := range b.Events {
		switch ev := &b.Events[i]; {
		case ev.Kind == event.Stored:
			c.store(ev)
		case ev.Kind == event.Removed:
			c.remove(ev)
		case c.n > 0:
			c.table = make([]uint32, 8)
			c.n = 0
			c.held = 0
			c.Omitted = 0
		}
	}
}

func (c *Cache) store(ev *event.Event) {
	var parent uint32
	if ev.HasParent {
		parent = c.intern(ev.Parent)
	}
	for i, hash := range ev.Hashes {
		id := c.intern(hash)
		if id == 0 || parent == 0 && ev.HasParent {
			c.Omitted += uint64(len(ev.Hashes) - i)
			return
		}
		b := c.at(id)
		if b.tiers == 0 {
			c.held++
		}
		if b.tiers == 0 || ev.Tier == indexer.Device { // a lower tier may have hashed it without its salt
			b.parent = parent
			b.local = (*ev.Locals)[i]
		}
		b.tiers |= ev.Tier.Mask()
		if parent != 0 {
			c.at(parent).inner = true
		}
		parent = id
	}
}

func (c *Cache) remove(ev *event.Event) {
	for _, hash := range ev.Hashes {
		if id := *c.entry(hash); id != 0 {
			b := c.at(id)
			if b.tiers == ev.Tier.Mask() {
				c.held--
			}
			b.tiers &^= ev.Tier.Mask()
		}
	}
}

// Keep compares a block that the index has in the tiers indexed with the dump. It returns the tiers that the engine has
// too, which the index should keep. Next does not store the block in those tiers again.
func (c *Cache) Keep(hash uint64, indexed indexer.TierMask) indexer.TierMask {
	id := *c.entry(hash)
	if id == 0 {
		return 0
	}
	b := c.at(id)
	b.indexed = b.tiers & indexed
	return b.indexed
}
