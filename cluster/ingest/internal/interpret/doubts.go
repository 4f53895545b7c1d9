package interpret

import (
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// ReviewDoubts states the doubts that follow from the engine's events so far, and ends those whose blocks are gone.
func (sl *Slot) ReviewDoubts(stats *translate.Stats) {
	sl.reviewHoles(stats)
	sl.reviewCopies(stats)
	held := stats.Held
	if hybrid, _ := sl.Tr.Hybrid(); hybrid { // the other tiers hold its checkpoints
		clear(held[indexer.Host+1:])
	}
	sl.Doubts.Review(held)
}

// reviewHoles covers the loose blocks of a successor, which lack checkpoints and can take no children. A pool's chains
// come from healing, which maps such blocks again.
func (sl *Slot) reviewHoles(stats *translate.Stats) {
	if sl.Reg.IsPool() {
		return
	}
	sl.Doubts.Set(catalog.DoubtHoles, stats.Loose > 0)
	if stats.LooseDropped > sl.looseDropped {
		sl.looseDropped = stats.LooseDropped
		sl.Doubts.Raise(catalog.DoubtMissedStores, indexer.AllTiers.Mask())
	}
}
