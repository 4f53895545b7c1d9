package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// uncountedFilter is a Bloom filter of the hashes of which the engine may hold more copies than were counted.
// Such a block can outlive its claim. A false positive only lowers a count.
type uncountedFilter [1 << 10]uint64

func (c *copyCounts) markUncounted(h uint64) {
	if c.uncounted == nil {
		c.uncounted = new(uncountedFilter)
	}
	bit := h * tagMul >> 48
	c.uncounted[bit/64] |= 1 << (bit % 64)
}

func (d *uncountedFilter) has(h uint64) bool {
	bit := h * tagMul >> 48
	return d != nil && d[bit/64]&(1<<(bit%64)) != 0
}

// losses returns a counter that grows whenever the translator discards a block that the engine may hold.
func (t *Translator) losses() uint64 {
	return t.stats.Uncredited + t.stats.OrphansLost + t.stats.Shed + t.stats.Rejected
}

// MayBeReport reports whether a root store may be a full report, which repeats blocks that the device tier
// already holds and has no matching removal. It returns false only if the engine provably lacked one of the
// blocks. If it returns true, the caller must use CountNever for the store. missed must be true if events of
// the stream were missed.
func (t *Translator) MayBeReport(engines []uint64, missed bool) bool {
	_, pathOnly := t.Hybrid()
	absent := func(h uint64) bool {
		if pathOnly {
			return !t.copies.uncounted.has(h) && (t.hybrid.nodes[h] == nil || !t.hybrid.nodes[h].heldIn(indexer.Device))
		}
		return !t.copies.uncounted.has(h) && !t.tiersOf(h).Has(indexer.Device) && !t.pool.has(h)
	}
	needed := engines
	if pathOnly { // a hit needs only the last window
		needed = engines[max(0, len(engines)-1):]
	}
	if !missed && t.heir == nil && t.losses() == t.lossesAtClear && slices.ContainsFunc(needed, absent) {
		return false
	}
	for _, h := range engines {
		t.copies.markUncounted(h)
	}
	return true
}

// Complete reports whether a dump contains every device copy that the engine announced. That is never certain
// for a model without a full-attention group, whose dump lacks the blocks with no known position.
func (t *Translator) Complete() bool {
	_, pathOnly := t.Hybrid()
	return !pathOnly && t.copies.uncounted == nil && t.losses() == t.lossesAtClear
}
