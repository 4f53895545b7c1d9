package interpret

import (
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
)

// ReviewDoubts states the doubts that follow from the engine's events so far, and ends those whose blocks are gone.
func (sl *Slot) ReviewDoubts(stats *translate.Stats) {
	held := stats.Held
	if hybrid, _ := sl.Tr.Hybrid(); hybrid { // the other tiers hold its checkpoints
		clear(held[indexer.Host+1:])
	}
	sl.Doubts.Review(held)
}
