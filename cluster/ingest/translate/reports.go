package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// doubts is a Bloom filter of the hashes of which the engine may hold more copies than were
// counted. Such a block can outlive its claim. A false positive only lowers a count.
type doubts [1 << 10]uint64

func (c *copyCounts) doubt(h uint64) {
	if c.doubts == nil {
		c.doubts = new(doubts)
	}
	bit := h * tagMul >> 48
	c.doubts[bit/64] |= 1 << (bit % 64)
}

func (d *doubts) has(h uint64) bool {
	bit := h * tagMul >> 48
	return d != nil && d[bit/64]&(1<<(bit%64)) != 0
}

// losses grows whenever the translator gives up a block that the engine may hold.
func (t *Translator) losses() uint64 {
	return t.stats.Uncredited + t.stats.OrphansLost + t.stats.Shed + t.stats.Rejected
}

// MayBeReport reports whether the device may have held a whole chain from the root before its
// store. The caller must then store it with CountNever. missed says that events were missed.
func (t *Translator) MayBeReport(engines []uint64, missed bool) bool {
	_, pathOnly := t.Hybrid()
	absent := func(h uint64) bool {
		if pathOnly {
			return !t.copies.doubts.has(h) && (t.hybrid.nodes[h] == nil || !t.hybrid.nodes[h].heldIn(indexer.Device))
		}
		return !t.copies.doubts.has(h) && !t.tiersOf(h).Has(indexer.Device) && !t.pool.has(h)
	}
	needed := engines
	if pathOnly { // a hit needs only the last window
		needed = engines[max(0, len(engines)-1):]
	}
	if !missed && t.heir == nil && t.losses() == t.lossesAtClear && slices.ContainsFunc(needed, absent) {
		return false
	}
	for _, h := range engines {
		t.copies.doubt(h)
	}
	return true
}

// Complete reports whether a dump shows every device copy that was announced. The dump of a
// model without a full-attention group lacks the blocks that have no place yet.
func (t *Translator) Complete() bool {
	_, pathOnly := t.Hybrid()
	return !pathOnly && t.copies.doubts == nil && t.losses() == t.lossesAtClear
}
