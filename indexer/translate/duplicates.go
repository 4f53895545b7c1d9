package translate

import "github.com/kvcluster/kvcluster/indexer"

// maxCopies limits the copies that are counted per hash and tier, including the first.
const maxCopies = 255

// Counting selects the meaning of a store of a block that the tier already holds.
type Counting uint8

// The values of Counting.
const (
	CountDefault Counting = iota // CountAlways if Config.CountCopies is set, otherwise CountNever
	CountAlways                  // another physical copy, which the engine will remove separately
	CountNever                   // a repeated announcement of the same copy
)

// copyCounts counts an engine's duplicate copies of blocks, for engines that announce and remove each physical
// copy. It stays empty if no store is counted.
type copyCounts struct {
	on         bool                               // the store being translated is counted
	extra      [indexer.NumTiers]map[uint64]uint8 // per tier and hash: copies beyond the first
	persisted  *persistedCounts                   // told of every change; nil without Config.PersistCounts
	uncounted  *uncountedFilter                   // hashes whose device count may be too low; nil = none
	unrecorded bool                               // some of those hashes have no doubt record (doubts.go)
}

func (c *copyCounts) len() (n int) {
	for _, extra := range c.extra {
		n += len(extra)
	}
	return n
}

// set sets the number of copies beyond the first that a tier holds of a hash.
func (c *copyCounts) set(h uint64, tier indexer.Tier, extra uint8) {
	c.persisted.touch(h)
	if extra == 0 {
		delete(c.extra[tier], h)
		return
	}
	if c.extra[tier] == nil {
		c.extra[tier] = map[uint64]uint8{}
	}
	c.extra[tier][h] = extra
}

// add counts one more copy if the current store is counted. The count saturates at maxCopies.
func (c *copyCounts) add(h uint64, tier indexer.Tier) {
	if c.on {
		if c.extra[tier][h] == maxCopies-1 && tier == indexer.Device {
			c.markUncounted(h)
		}
		c.set(h, tier, min(c.extra[tier][h]+1, maxCopies-1))
	}
}

// take removes one extra copy. It returns false if there is none, in which case the removal ends the claim.
func (c *copyCounts) take(h uint64, tier indexer.Tier) bool {
	n := c.extra[tier][h]
	if n > 0 {
		c.set(h, tier, n-1)
	}
	return n > 0
}

// mapped must be called when an orphan is mapped. Only the counts of mapped hashes are persisted, so the orphan's
// counts now need their records.
func (c *copyCounts) mapped(h uint64) {
	for _, extra := range c.extra {
		if extra[h] > 0 {
			c.persisted.touch(h)
		}
	}
}

// forget discards the extra copies of a hash in all tiers.
func (c *copyCounts) forget(h uint64) {
	for tier, extra := range c.extra {
		if extra[h] > 0 {
			c.set(h, indexer.Tier(tier), 0)
		}
	}
}

// uncountedFilter is a Bloom filter of the hashes of which the engine may hold more device copies than were counted.
// The engine can still hold such a block after its claim has ended, so the absence of a claim proves nothing. A false
// positive only lowers a count.
type uncountedFilter [1 << 10]uint64

// markUncounted adds a hash to the filter without a doubt record. An heir would not learn of the hash, so the slot is
// no longer Inheritable.
func (c *copyCounts) markUncounted(h uint64) {
	c.filter(h)
	c.unrecorded = true
}

// filter adds a hash to the filter of uncounted copies.
func (c *copyCounts) filter(h uint64) {
	if c.uncounted == nil {
		c.uncounted = new(uncountedFilter)
	}
	c.uncounted.add(h)
}

func (d *uncountedFilter) add(h uint64) {
	bit := h * tagMul >> 48
	d[bit/64] |= 1 << (bit % 64)
}

func (d *uncountedFilter) has(h uint64) bool {
	bit := h * tagMul >> 48
	return d != nil && d[bit/64]&(1<<(bit%64)) != 0
}
