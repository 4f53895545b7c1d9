package translate

import "github.com/kvcluster/kvcluster/indexer"

// maxCopies bounds the copies counted for one hash and tier.
const maxCopies = 255

// Counting says what a store of a block that is already held means.
type Counting uint8

// The ways to count a store.
const (
	CountDefault Counting = iota // as Config.CountCopies says
	CountAlways                  // one more physical copy, which has its own removal
	CountNever                   // a repeated announcement
)

// copyCounts counts the copies beyond the first of a hash in a tier, for engines
// that announce and remove each physical copy. It is empty with set semantics.
type copyCounts struct {
	on     bool // for the store being translated
	extra  [indexer.NumTiers]map[uint64]uint8
	ledger *ledger // told of every change; nil = none
	doubts *doubts // nil = all device counts are exact
}

func (c *copyCounts) len() (n int) {
	for _, extra := range c.extra {
		n += len(extra)
	}
	return n
}

func (c *copyCounts) set(h uint64, tier indexer.Tier, extra uint8) {
	c.ledger.touch(h)
	if extra == 0 {
		delete(c.extra[tier], h)
		return
	}
	if c.extra[tier] == nil {
		c.extra[tier] = map[uint64]uint8{}
	}
	c.extra[tier][h] = extra
}

// add counts one more copy; beyond maxCopies copies are not told apart.
func (c *copyCounts) add(h uint64, tier indexer.Tier) {
	if c.on {
		if c.extra[tier][h] == maxCopies-1 && tier == indexer.Device {
			c.doubt(h)
		}
		c.set(h, tier, min(c.extra[tier][h]+1, maxCopies-1))
	}
}

// take removes one copy and reports whether another one is left.
func (c *copyCounts) take(h uint64, tier indexer.Tier) bool {
	n := c.extra[tier][h]
	if n > 0 {
		c.set(h, tier, n-1)
	}
	return n > 0
}

// mapped notes that an orphan has got a place, where its counts can be recorded.
func (c *copyCounts) mapped(h uint64) {
	for _, extra := range c.extra {
		if extra[h] > 0 {
			c.ledger.touch(h)
		}
	}
}

// forget sets the counts of a hash back to one copy, in all tiers.
func (c *copyCounts) forget(h uint64) {
	for tier, extra := range c.extra {
		if extra[h] > 0 {
			c.set(h, indexer.Tier(tier), 0)
		}
	}
}

// clearCopies resets the counts of one tier, or of all, except in partitions that already
// have the batch.
func (t *Translator) clearCopies(tier indexer.Tier) {
	for one := range indexer.Tier(indexer.NumTiers) {
		if !tier.Mask().Has(one) {
			continue
		}
		for h := range t.copies.extra[one] {
			if !t.settledHash(h) {
				t.copies.set(h, one, 0)
			}
		}
		if len(t.copies.extra[one]) == 0 {
			t.copies.extra[one] = nil
		}
	}
}

// takeCopies removes one device copy of each hash that has several, and returns the others.
func (t *Translator) takeCopies(engines []uint64, out *Outcome) []uint64 {
	left := t.scratch.keys[:0]
	for _, h := range engines {
		if t.copies.take(h, indexer.Device) {
			out.Trimmed++
		} else {
			left = append(left, h)
		}
	}
	t.scratch.keys = left
	return left
}

// Holds reports whether the tier holds all of the hashes.
func (t *Translator) Holds(tier indexer.Tier, engines []uint64) bool {
	for i := len(engines) - 1; i >= 0; i-- { // the last one is the most likely to be new
		if id := t.blocks.find(engines[i]); id == 0 || !t.blocks.tiers(id).Has(tier) {
			return false
		}
	}
	return true
}
