package sim

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// doubtsWithin is how long a doubt may take to end in a cluster without faults.
const doubtsWithin = 5 * time.Second

// doubtsOfLosses last until the engine has replaced its cache, because the index cannot tell which blocks it lacks.
const doubtsOfLosses = catalog.DoubtEventsLost | catalog.DoubtMissedStores | catalog.DoubtMemoryLimit | catalog.DoubtHoles |
	catalog.DoubtUncertainCopies | catalog.DoubtClearedTiers

// passingDoubts also say that scores may be too low, while a stream is not current.
const passingDoubts = catalog.DoubtJoining | catalog.DoubtBehind | catalog.DoubtDead

// idleEngine is the engine of Config.IdleEngine. Only its doubts can be required: the other engines evict, which ends a
// doubt, but not in the order of use, which would end its cause.
type idleEngine struct {
	engine     *engine   // nil once it publishes again
	lost       bool      // it holds blocks that no replay supplies, and all nodes have said so
	catchingUp time.Time // when its stream last caught up after a failover, which marks the responses
	ingestNode string    // the latest, because a removal leaves the stream without one until the next command
}

func (w *world) addIdleEngine() {
	w.addEngine()
	e := w.engines[len(w.engines)-1]
	w.idle.engine = e
	w.check(w.awaitAll(10*time.Second, w.unregisteredEngine))
	e.steady()
	e.send()
	if w.cfg.limitsMemory() {
		return
	}
	w.tick(time.Second)
	e.steady()
	e.lose()
	e.store(w.prompts[0], 0, 1, indexer.Device)
	e.send()
	w.tick(doubtsWithin)
	w.idle.lost = true
}

// checkDoubtLasts requires the doubt of a lost batch at every moment. A start or a fault of a node, or of the
// ingest node, excuses it.
func (w *world) checkDoubtLasts() {
	e := w.idle.engine
	if e == nil || !w.idle.lost {
		return
	}
	assigned, handed := w.ingestNodeOf(w.committed.latest, e)
	w.idle.ingestNode = cmp.Or(assigned, w.idle.ingestNode)
	recent := func(at time.Time) bool { return time.Since(at) < recovers }
	if p, _ := placementIn(w.committed.latest, e.id); p.catchingUp {
		w.idle.catchingUp = time.Now()
	}
	if recent(handed) || recent(w.idle.catchingUp) || recent(w.impaired[w.idle.ingestNode]) {
		return
	}
	for _, n := range w.up() {
		if !recent(w.impaired[n.name]) && !recent(n.began) {
			w.check(n.missingDoubt(e))
		}
	}
}

// checkDoubtHasLasted requires a doubt if a converged cluster lacks blocks of the idle engine, which then publishes again.
func (w *world) checkDoubtHasLasted() {
	e := w.idle.engine
	w.awaitReturns()
	w.awaitAll(quietFor, func() string { // awaitParity reports a problem that remains
		w.revive()
		if v := w.view(); v != nil {
			return cmp.Or(w.layoutProblem(v), w.streamProblem(v, e))
		}
		return "no node has a view"
	})
	w.tick(doubtsWithin) // passing doubts end
	if !w.failed() && (w.idle.lost || w.shedOf(e) > 0) {
		w.counts.Doubted++
		for _, n := range w.up() {
			w.check(n.missingDoubt(e))
		}
	}
	w.idle.engine = nil
}

func (p *process) missingDoubt(e *engine) string {
	if d := p.doubts(e); d&(doubtsOfLosses|passingDoubts) == 0 {
		return fmt.Sprintf("no doubt: the index lacks blocks of engine %s, but %s has the doubts %q", e.id, p.node.name, d)
	}
	return ""
}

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
	return worker.Group.Doubts(&worker.Ranks[0])
}
