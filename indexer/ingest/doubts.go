package ingest

import (
	"cmp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ReviewDoubts states the doubts that follow from the engine's events so far, and ends those whose blocks are gone.
func (sl *Interpreter) ReviewDoubts(stats *translate.Stats) {
	sl.reviewHoles(stats)
	sl.reviewCopies(stats)
	sl.reviewAdapters()
	sl.stateDoubts()
	if stats.Refused {
		sl.Doubts.Set(catalog.DoubtUnusableStores, true)
	}
	held := stats.Held
	if hybrid, _ := sl.Tr.Hybrid(); hybrid { // the other tiers hold its checkpoints
		clear(held[indexer.Host+1:])
	}
	sl.Doubts.Review(held)
}

// stateDoubts follows every batch, so it reads only flags unless the worker counts copies by registration.
func (sl *Interpreter) stateDoubts() {
	sl.reviewModel()
	sl.reviewTiers()
	if sl.Reg.CountCopies || sl.Reg.NoFullReports { // only a wrong one of these lets the index outgrow the cache
		sl.reviewCapacity()
	}
}

// reviewHoles covers the loose blocks of a successor, which lack checkpoints and can take no children. A pool's chains
// come from healing, which maps such blocks again.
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

// reviewModel covers the cache groups whose hits the events do not show exactly. A successor keeps the doubts that it
// has inherited until a batch has shown the groups.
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

func (sl *Interpreter) reviewTiers() {
	if sl.Expires || sl.chunks.removes {
		sl.Doubts.Set(catalog.DoubtNoRemovals, sl.Expires)
	}
	if sl.sparse.found {
		sl.Doubts.Set(catalog.DoubtHashOnlyChunks, true)
	}
}

func (sl *Interpreter) reviewCapacity() {
	limit := uint64(cmp.Or(sl.Facts.Capacity, sl.Reg.Capacity))
	// Without full attention, the index also holds the ancestors of the engine's blocks.
	if limit > 0 && !sl.WindowOnly() && sl.Tr.Stats().Held[indexer.Device] > limit {
		sl.Doubts.Raise(catalog.DoubtOverCapacity, indexer.Device.Mask())
	}
}

// noteClear ends the doubts about the cleared tiers. vLLM's clear names no tier, although a reset of its prefix cache
// spares the offloaded blocks. A pool, or a worker that can dump its cache, has the last word on its lower tiers.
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
