package stream

import (
	"net/url"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Two changes of an engine make its indexed blocks useless without an event, so a slot with blocks asks the engine's
// HTTP server for them, as often as an idle stream is probed:
//
//   - An idle vLLM that goes to sleep announces the clear only with its next step. The doubt lasts until a batch arrives.
//   - An adapter's name is loaded from another path. Nothing tells which blocks are older, so the doubt lasts until the
//     engine has replaced them all. An engine with an API key shows its adapters only to routers, which report the change.

// Watcher follows one run of an engine. Poll is never called concurrently, and must return within a bounded time. It
// asks whether the engine sleeps only if it is idle, and reports nothing for a request that fails.
type Watcher interface {
	Poll(idle bool) (asleep, adapterMoved bool)
}

// WatchFunc returns a Watcher for an engine's HTTP server.
type WatchFunc func(server *url.URL) Watcher

// watch is the state of a slot's polls.
type watch struct {
	incarnation uint64  // to which the other fields belong
	watcher     Watcher // nil = the engine cannot be asked
	polledAt    time.Time
	busy        bool
}

// FollowRouters has the slots keep the doubt about a moved adapter, which routers report only for a moment.
func (m *Manager) FollowRouters(doubts func() *catalog.Uncommitted) { m.routersDoubts.Store(&doubts) }

// tickWatch polls the engine of a slot that may hold blocks.
func (sl *slot) tickWatch(now time.Time) {
	l := sl.src.loop
	w := &sl.watch
	if sl.Doubts.Has(catalog.DoubtAsleep) && sl.report.LastBatch.After(w.polledAt) {
		sl.Doubts.Set(catalog.DoubtAsleep, false)
	}
	if !sl.Used || !sl.Phase.Writes() {
		return
	}
	if doubts := l.m.routersDoubts.Load(); doubts != nil && (*doubts)().Has(sl.Reg.Worker, catalog.DoubtAdapterUnproved) {
		sl.Doubts.Raise(catalog.DoubtAdapterUnproved, indexer.AllTiers.Mask())
	}
	if w.incarnation != sl.Reg.Incarnation {
		*w = watch{incarnation: sl.Reg.Incarnation}
		if server := l.engineServer(sl.Reg.ServingURL, sl.src.spec.Endpoint); server != nil && l.cfg.Watch != nil && l.cfg.ProbeAfter > 0 {
			w.watcher = l.cfg.Watch(server)
		}
	}
	idleAt := sl.report.LastBatch.Add(l.cfg.ProbeAfter)
	idle := now.After(idleAt)
	due := now.Sub(w.polledAt) >= l.idleProbeWait() || idle && !w.polledAt.After(idleAt)
	if w.watcher == nil || w.busy || !due || !sl.src.connected {
		return
	}
	w.busy = true
	w.polledAt = now
	polled := *w
	go func() {
		asleep, adapterMoved := polled.watcher.Poll(idle)
		l.tl.Post(func() {
			if w.incarnation == polled.incarnation {
				sl.onPoll(asleep, adapterMoved)
			}
		})
	}()
}

func (sl *slot) onPoll(asleep, adapterMoved bool) {
	sl.watch.busy = false
	if asleep && sl.report.LastBatch.Before(sl.watch.polledAt) {
		sl.Doubts.Set(catalog.DoubtAsleep, true)
	}
	if adapterMoved {
		sl.Doubts.Raise(catalog.DoubtAdapterUnproved, indexer.AllTiers.Mask())
	}
	sl.hastenDoubts()
}
