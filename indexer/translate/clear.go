package translate

import "github.com/kvcluster/kvcluster/indexer"

// A clear of a tier with less than 1/smallClearDivisor of the slot's blocks is sent as drops of ranges.
const smallClearDivisor = 16

// Clear translates a clear of one tier or of all tiers. It must be called within a batch. After a clear of the device,
// the slot again knows everything that the device holds, so earlier losses and uncounted copies are forgotten.
func (t *Translator) Clear(tier indexer.Tier) Outcome {
	t.mustBeOpen()
	var out Outcome
	switch {
	case t.isCheckpoint(tier):
	case t.heir != nil && (tier == indexer.AllTiers || tier < indexer.NumTiers):
		out.Dropped = t.clearUnapplied(tier)
	case tier == indexer.AllTiers:
		out.Dropped = t.clearAll()
	case tier < indexer.NumTiers:
		out.Dropped = t.clearTier(tier)
	}
	if t.heir == nil && tier.Mask().Has(indexer.Device) {
		t.copies.uncounted = nil
		t.lossesAtClear = t.losses()
		t.dropDoubts()
	}
	if tier.Mask().Has(indexer.Device) {
		t.repeats = nil
	}
	t.lacking.clear(tier.Mask())
	t.clearGroups(tier, out.Dropped > 0)
	if out.Dropped > 0 {
		t.sweepLoose()
	}
	t.count(&out)
	return out
}

// clearAll drops every claim and every orphan, and returns the number of claims.
func (t *Translator) clearAll() int {
	if t.blocks.len() == 0 && t.orphans.len() == 0 && t.persisted.bytes() == 0 {
		return 0
	}
	t.dropDoubts()
	t.repeats = nil
	t.persisted.reset()
	t.sendClear(indexer.AllTiers)
	n := 0
	for tier := range t.stats.Held {
		if !t.isCheckpoint(indexer.Tier(tier)) {
			n += int(t.stats.Held[tier])
		}
		t.stats.Held[tier] = 0
	}
	t.blocks.reset()
	t.holes.reset()
	t.hybrid.reset()
	t.runs.each(func(run uint32, rec *runRecord) {
		t.namespaces.release(rec.ns)
		t.runs.retire(&t.parts, run)
	})
	t.orphans.clear(indexer.AllTiers)
	t.clearCopies(indexer.AllTiers)
	t.clearGroups(indexer.AllTiers, true)
	return n
}

// clearTier clears one tier and returns the number of claims dropped. It returns immediately for an empty
// tier, because a batch may contain a million clears.
func (t *Translator) clearTier(tier indexer.Tier) int {
	n := int(t.stats.Held[tier])
	if n == 0 && t.orphans.held[tier] == 0 {
		return 0
	}
	if n > 0 {
		// A clear makes an owner scan the whole replica, so send ranges instead if the tier holds only a small
		// share of the blocks.
		few := n < t.blocks.len()/smallClearDivisor
		if !few {
			t.dropRecordsForClear(tier)
			t.sendClear(tier)
		}
		t.blocks.eachHeld(tier, n, func(u, set uint32) { t.dropTiers(u, set, tier.Mask(), few) })
		t.flushRanges()
		t.blocks.fit()
	}
	t.orphans.clear(tier)
	t.clearCopies(tier)
	return n
}

// sendClear adds a clear to the frame of every partition in which the slot has live runs.
func (t *Translator) sendClear(tier indexer.Tier) {
	t.flushRanges()
	for p := range t.parts.list {
		if t.parts.list[p].runs > 0 {
			t.builder(uint32(p)).Clear(tier)
		}
	}
}

// clearUnapplied applies a clear during the replay after a failover. The partitions that have applied the current batch
// may hold later blocks, so it clears only the other partitions, and the orphans. It returns the number of claims
// dropped.
func (t *Translator) clearUnapplied(tier indexer.Tier) (n int) {
	t.flushRanges()
	t.dropRecordsForClear(tier)
	for p := range t.parts.list {
		if rec := &t.parts.list[p]; rec.runs > 0 && !t.hasBatch(rec.id) {
			t.builder(uint32(p)).Clear(tier)
		}
	}
	t.blocks.eachUnit(func(u uint32) {
		if !t.blockHasBatch(u << 2) {
			n += t.dropTiers(u, wholeUnit, tier.Mask(), false)
		}
	})
	t.orphans.clear(tier)
	t.clearCopies(tier)
	t.blocks.fit()
	return n
}

// clearCopies discards the extra copies in one tier or in all. It skips partitions that have already applied the
// current batch.
func (t *Translator) clearCopies(tier indexer.Tier) {
	for one := range indexer.Tier(indexer.NumTiers) {
		if !tier.Mask().Has(one) {
			continue
		}
		for h := range t.copies.extra[one] {
			if !t.hashHasBatch(h) {
				t.copies.set(h, one, 0)
			}
		}
		if len(t.copies.extra[one]) == 0 {
			t.copies.extra[one] = nil
		}
	}
}

// clearGroups applies a clear to the tracked cache groups of a hybrid slot: their counts in the tier become 0, and the
// tier's checkpoints end. dropped is true if the clear has removed mapped blocks.
func (t *Translator) clearGroups(tier indexer.Tier, dropped bool) {
	y := t.hybrid
	mask := tier.Mask()
	if y == nil || !dropped && !y.holdsAny(mask) {
		return
	}
	y.markAll()
	for _, n := range y.dirty {
		if !t.stateHasBatch(n.hash) {
			t.forgetCounts(y.node(n.hash), mask)
		}
		t.dropCheckpoint(y.node(n.hash), tier)
	}
	t.flushRanges()
}

// holdsAny reports whether some group holds a block in one of the tiers.
func (y *hybrid) holdsAny(tiers indexer.TierMask) bool {
	onDevice := tiers.Has(indexer.Device) && y.held[indexer.Device] > 0
	onHost := tiers.Has(indexer.Host) && y.held[indexer.Host] > 0
	return onDevice || onHost
}
