package ingest

import (
	"cmp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ReviewDoubts updates the doubts that follow from the engine's events so far, and ends those whose blocks the engine
// has replaced. The slot calls it on each tick, with the translator's current statistics.
func (sl *Interpreter) ReviewDoubts(stats *translate.Stats) {
	sl.reviewHoles(stats)
	sl.reviewCopies(stats)
	sl.reviewAdapters()
	sl.stateDoubts()
	if stats.Refused {
		sl.Doubts.Set(catalog.DoubtUnusableStores, true)
	}
	held := stats.Held
	if hybrid, _ := sl.Tr.Hybrid(); hybrid { // the slower tiers represent checkpoints there
		clear(held[indexer.Host+1:])
	}
	sl.Doubts.Review(held)
}

// stateDoubts updates the doubts that a single batch can cause. It runs after every batch, so it reads only flags,
// unless a count of copies may be wrong.
func (sl *Interpreter) stateDoubts() {
	sl.reviewModel()
	sl.reviewTiers()
	sl.reviewEndedClaims()
	if sl.Reg.CountCopies || sl.Reg.NoFullReports { // if either is wrong, the index can outgrow the cache
		sl.reviewCapacity()
	}
}

// reviewHoles puts the rank in doubt while it has loose blocks from a failover, which lack checkpoints and cannot be
// parents. A pool is exempt, because its chains come from healing, which maps loose blocks again.
func (sl *Interpreter) reviewHoles(stats *translate.Stats) {
	if sl.Reg.IsPool() {
		return
	}
	sl.Doubts.Set(catalog.DoubtHoles, stats.Loose > 0)
	if stats.LooseDropped > sl.looseDropped {
		sl.looseDropped = stats.LooseDropped
		sl.Doubts.Raise(catalog.DoubtMissedStores, indexer.AllTiers.Mask())
	}
}

// reviewModel puts the rank in doubt if the model has cache groups whose hits the events do not show exactly. Most of
// these doubts are set only on evidence, and are not ended for the lack of it, so that a successor keeps the inherited
// ones.
func (sl *Interpreter) reviewModel() {
	g := &sl.groups
	sl.Doubts.Set(catalog.DoubtNoFullAttention, sl.WindowOnly())
	if sl.Facts.UntrackedGroups {
		sl.Doubts.Set(catalog.DoubtUntrackedGroup, true)
	}
	if g.localChunks {
		sl.Doubts.Set(catalog.DoubtChunkedAttention, true)
	}
	if g.matchUnit > 0 {
		sl.Doubts.Set(catalog.DoubtPartialBlocks, g.resumesInside(g.matchUnit))
	}
	if g.drafter.windowOptional() {
		sl.Doubts.Raise(catalog.DoubtUncertainCopies, indexer.Device.Mask())
	}
}

// reviewTiers puts the rank in doubt if a lower tier announces no removals, or names only the last block of each chunk.
func (sl *Interpreter) reviewTiers() {
	if sl.Expires || sl.chunks.removes {
		sl.Doubts.Set(catalog.DoubtNoRemovals, sl.Expires)
	}
	if sl.sparse.found {
		sl.Doubts.Set(catalog.DoubtHashOnlyChunks, true)
	}
}

// reviewCapacity raises a doubt if the index holds more device blocks than the engine's cache can. Some claims must
// then have outlived their blocks.
func (sl *Interpreter) reviewCapacity() {
	limit := uint64(cmp.Or(sl.Facts.Capacity, sl.Reg.Capacity))
	// Without full attention, the index also holds the ancestors of the engine's blocks.
	if limit > 0 && !sl.WindowOnly() && sl.Tr.Stats().Held[indexer.Device] > limit {
		sl.Doubts.Raise(catalog.DoubtOverCapacity, indexer.Device.Mask())
	}
}

// noteClear ends the doubts about the cleared tiers. vLLM's clear names no tier, although a reset of its prefix cache
// keeps the offloaded blocks. The index then lacks those blocks, which raises a new doubt. That does not apply to a
// pool, or to a worker that can dump its cache, whose lower tiers are known directly.
func (sl *Interpreter) noteClear(tier indexer.Tier) {
	if !sl.Inheriting() { // the inherited doubts may be younger than a replayed clear
		sl.Doubts.NoteClear(tier.Mask())
	}
	lower := sl.Doubts.Tiers() &^ indexer.Device.Mask()
	mayKeep := !sl.Dumps && !sl.Reg.IsPool()
	if tier == indexer.AllTiers && lower != 0 && mayKeep {
		sl.Doubts.Raise(catalog.DoubtClearedTiers, lower)
	}
}
