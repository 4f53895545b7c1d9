package sim

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// doubtsWithin is how long a doubt may take to end in a cluster without faults.
const doubtsWithin = 5 * time.Second

// doubtsOfLosses last until the engine has replaced its cache, because the index cannot tell which blocks it lacks.
const doubtsOfLosses = catalog.DoubtEventsLost | catalog.DoubtMissedStores | catalog.DoubtMemoryLimit | catalog.DoubtHoles |
	catalog.DoubtUncertainCopies | catalog.DoubtClearedTiers

// checkDoubtsEnd requires that a converged cluster has only doubts of losses, and that those end when the engines
// clear their caches. Such a clear names no tier, which is a doubt of its own.
func (w *world) checkDoubtsEnd() {
	w.requireOnlyDoubts(doubtsOfLosses, "all faults have ended")
	for _, e := range w.engines {
		e.clear()
		e.send()
	}
	w.requireOnlyDoubts(catalog.DoubtClearedTiers, "it has cleared its cache")
}

func (w *world) requireOnlyDoubts(allowed catalog.Doubts, although string) {
	w.require(doubtsWithin, func() string {
		for _, n := range w.up() {
			for _, e := range w.engines {
				if left := n.doubts(e) &^ allowed; left != 0 {
					return fmt.Sprintf("%s has the doubts %q about engine %s, although %s", n.name, left, e.id, although)
				}
			}
		}
		return ""
	})
}

// doubts returns what the process's responses say about an engine.
func (p *process) doubts(e *engine) catalog.Doubts {
	worker, ok := p.member.Node().View().Catalog.Worker(e.id)
	if !ok {
		return 0
	}
	return p.member.UncommittedDoubts().Doubts(worker.Group, &worker.Ranks[0])
}
