package translate

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Expire removes at least n blocks from a tier whose evictions the engine never announces, such as LMCache's host
// memory. It takes them from the partitions for which in returns true (nil = all), and removes fewer only if those have
// no more. It must be called within a batch.
//
// The blocks go in the order of Shed, but in whole segments, so that no offloaded chunk is cut. The engine has probably
// evicted them, so they do not count as lacking.
func (t *Translator) Expire(tier indexer.Tier, n int, in func(indexer.PartitionID) bool) Outcome {
	m := &t.blocks
	units := map[uint32][]uint32{} // by run
	m.eachHeld(tier, int(t.stats.Held[tier]), func(u, _ uint32) {
		run := m.run(u << 2)
		units[run] = append(units[run], u)
	})
	for _, list := range units {
		slices.SortFunc(list, func(a, b uint32) int { return m.pos(a<<2) - m.pos(b<<2) })
	}
	var hashes []uint64
	for _, s := range slices.Backward(t.byRecency(t.selectParts(in))) {
		if len(hashes) >= n {
			break
		}
		hashes = t.appendHeld(hashes, tier, units[s.run], s)
	}
	for _, h := range hashes {
		if t.copies.extra[tier][h] > 0 {
			t.copies.set(h, tier, 0)
		}
	}
	return t.Remove(tier, hashes)
}

// appendHeld appends the hashes that a tier holds in a segment. units are those of its run, ordered by position.
func (t *Translator) appendHeld(hashes []uint64, tier indexer.Tier, units []uint32, s segment) []uint64 {
	m := &t.blocks
	first, _ := slices.BinarySearchFunc(units, int(s.from&^3), func(u uint32, pos int) int { return m.pos(u<<2) - pos })
	for _, u := range units[first:] {
		for set := m.tierBits(u, tier); set != 0; set &= set - 1 {
			id := u<<2 | uint32(bits.TrailingZeros32(set))
			pos := uint32(m.pos(id))
			if pos >= s.to {
				return hashes
			}
			if pos >= s.from {
				hashes = append(hashes, m.key(id))
			}
		}
	}
	return hashes
}
