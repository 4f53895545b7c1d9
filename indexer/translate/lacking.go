package translate

import "github.com/kvcluster/kvcluster/indexer"

// lackingCounts estimates, by tier, the blocks that the translator has discarded and the engine still holds. Their
// hashes are gone, so it takes every removal of an unknown hash for one of them.
type lackingCounts [indexer.NumTiers]uint64

func (c *lackingCounts) subtract(tier indexer.Tier, n int) { c[tier] -= min(c[tier], uint64(n)) }

func (c *lackingCounts) clear(tiers indexer.TierMask) {
	for tier := range indexer.Tier(indexer.NumTiers) {
		if tiers.Has(tier) {
			c[tier] = 0
		}
	}
}

// noteShed counts the claims that have ended since Stats.Held was before.
func (t *Translator) noteShed(before [indexer.NumTiers]uint64) {
	for tier, n := range before {
		if !t.isCheckpoint(indexer.Tier(tier)) {
			t.lacking[tier] += n - t.stats.Held[tier]
		}
	}
}
