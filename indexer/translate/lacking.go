package translate

import "github.com/kvcluster/kvcluster/indexer"

// lackingCounts estimates, by tier, the blocks that the translator has discarded although the engine still holds them.
// The translator no longer has their hashes, so it assumes that each removal of an unknown hash removes one of them.
type lackingCounts [indexer.NumTiers]uint64

func (c *lackingCounts) subtract(tier indexer.Tier, n int) { c[tier] -= min(c[tier], uint64(n)) }

func (c *lackingCounts) clear(tiers indexer.TierMask) {
	for tier := range indexer.Tier(indexer.NumTiers) {
		if tiers.Has(tier) {
			c[tier] = 0
		}
	}
}

// noteShed counts the claims that shed has ended as lacking. before is Stats.Held from before the shedding.
func (t *Translator) noteShed(before [indexer.NumTiers]uint64) {
	for tier, n := range before {
		if !t.isCheckpoint(indexer.Tier(tier)) {
			t.lacking[tier] += n - t.stats.Held[tier]
		}
	}
}
