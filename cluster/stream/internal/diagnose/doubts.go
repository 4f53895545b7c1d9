package diagnose

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// doubtLinger is how long a doubt outlasts its cause. A replica may lag by 0.55 s without marking responses, so the
// doubt must last longer than that. The delay also limits a cause that comes and goes to two Raft commands a second.
const doubtLinger = time.Second

// doubtHistory is what a rank remembers between two calls of ReviewDoubts.
type doubtHistory struct {
	missedIn  uint64         // the incarnation whose missed stores are already among its doubts
	lingering catalog.Doubts // doubts that are still reported, even if their causes have ended
	endedAt   time.Time      // when the first of those causes ended; zero = none has
}

// InheritDoubts gives an adopted incarnation the doubts that the catalog has for it. complete is false if the previous
// ingest node may have had further doubts that it could not commit. The slot then counts as having missed stores,
// unless the owners' cursors rule that out, or the engine can list its cache.
func (r *Rank) InheritDoubts(complete bool) {
	d := r.Reg.Reported &^ (catalog.DoubtJoining | catalog.DoubtEventsLost)
	mayLackStores := !complete && r.Baseline != ingest.BaselineInherited && !r.listed()
	if r.Reg.Reported&catalog.DoubtEventsLost != 0 || mayLackStores {
		d |= catalog.DoubtMissedStores
	}
	r.Doubts.Raise(d, indexer.AllTiers.Mask())
	r.missedIn = r.Reg.Incarnation
}

// InheritLoss is called after InheritDoubts if the owners' cursors show that the previous ingest node has dropped
// blocks. That node may have failed before Raft committed the reason, so InheritLoss raises missed_stores. This is
// unnecessary if the slot has inherited a doubt that lasts until all tiers are replaced, because such a doubt covers
// the dropped blocks too.
func (r *Rank) InheritLoss() {
	const covering = catalog.DoubtMemoryLimit | catalog.DoubtExpired | catalog.DoubtClearedTiers |
		catalog.DoubtUnusableStores | catalog.DoubtAdapterReloaded
	if !r.Doubts.Has(covering) {
		r.Doubts.Raise(catalog.DoubtMissedStores, indexer.AllTiers.Mask())
	}
}

// listed reports whether the peer can list its whole cache, so that missed events leave no lasting doubt.
func (r *Rank) listed() bool { return r.Dumps || r.Listed }

// ReviewDoubts returns the doubts that the rank's ingest node should report. canReplay is true if a replay endpoint
// is registered.
func (r *Rank) ReviewDoubts(canReplay bool, now time.Time) catalog.Doubts {
	d := catalog.DoubtJoining
	if r.Phase.Writes() && r.Tr != nil {
		d = r.currentDoubts(canReplay, now)
	}
	if r.Loading() { // the dump ends the earlier doubts only once it is completely loaded
		d |= r.lingering
	}
	// For ReportedFor after a clear, missing blocks are reported as events_lost, which the status also lists as a
	// problem.
	incomplete := d & (catalog.DoubtJoining | catalog.DoubtMissedStores)
	if incomplete != 0 && now.Sub(r.LastCleared(canReplay)) < ReportedFor {
		d = d&^incomplete | catalog.DoubtEventsLost
		r.lingering &^= incomplete
	}
	return r.linger(d, now)
}

// linger returns d together with the doubts whose causes have ended within doubtLinger.
func (h *doubtHistory) linger(d catalog.Doubts, now time.Time) catalog.Doubts {
	switch {
	case h.lingering&^d == 0:
		h.endedAt = time.Time{}
	case h.endedAt.IsZero():
		h.endedAt = now
	case now.Sub(h.endedAt) >= doubtLinger:
		h.lingering = 0
		h.endedAt = time.Time{}
	}
	h.lingering |= d &^ catalog.DoubtJoining
	return d | h.lingering
}

// DoubtsLinger reports whether ReviewDoubts will soon end a doubt.
func (r *Rank) DoubtsLinger() bool { return !r.endedAt.IsZero() }

// currentDoubts updates the doubts of a slot that writes, and returns them.
func (r *Rank) currentDoubts(canReplay bool, now time.Time) catalog.Doubts {
	doubts := &r.Doubts
	stats := r.Tr.Stats()
	r.reviewMissedStores(stats.Orphans, canReplay, now)
	doubts.Set(catalog.DoubtJoining, r.Unheard(canReplay))
	doubts.Set(catalog.DoubtDegraded, r.Degraded != "")
	r.Events.ReviewDoubts(&stats)
	return doubts.All()
}

// Unheard reports whether the engine's cache is still unknown: no batch has arrived, and no replay, list of keys or
// response of the engine's server says what the cache holds.
func (r *Rank) Unheard(canReplay bool) bool {
	st := r.Stream
	switch {
	case r.Used || r.Listed || r.Facts.Unused:
		return false
	case st == nil:
		return true
	}
	return !st.Cursor.Set && (!canReplay || st.ReplayFails())
}

// reviewMissedStores raises a doubt if the engine holds blocks that the index lacks. The evidence is a missed batch, or
// orphans, whose ancestors the engine must hold. The doubt is memory_limit if this node has dropped blocks itself, and
// otherwise missed_stores.
func (r *Rank) reviewMissedStores(orphans uint64, canReplay bool, now time.Time) {
	doubts := &r.Doubts
	emptied := r.Baseline == ingest.BaselineEmptied
	missed := (r.MissedBatches() || r.Short() && !emptied) && !r.Listed
	switch known := r.missedIn == r.Reg.Incarnation; {
	case missed && !known:
		r.missedIn = r.Reg.Incarnation
		doubts.Raise(catalog.DoubtMissedStores, indexer.AllTiers.Mask())
	case !missed && known && !emptied: // an unused incarnation has continued with the engine's next run
		r.missedIn = 0
		doubts.Set(catalog.DoubtMissedStores, false)
	}
	// An orphan's ancestors are on the device, and not in the index.
	healing := orphans > 0 && r.Events.Heal.SawLoss() && !r.Inheriting()
	// Only a dump brings a Dynamo worker's dropped blocks back. If none can come, orphans show that they are still in use.
	stillLacks := r.Lacks && (canReplay || orphans > 0)
	droppedLately := now.Sub(r.ShedAt) < ReportedFor && !doubts.Has(catalog.DoubtMissedStores)
	switch {
	case stillLacks && doubts.Has(catalog.DoubtMemoryLimit):
		doubts.Raise(catalog.DoubtMemoryLimit, indexer.AllTiers.Mask())
	case !healing || r.Reg.IsPool():
	case doubts.Has(catalog.DoubtMemoryLimit), droppedLately:
		doubts.Raise(catalog.DoubtMemoryLimit, indexer.Device.Mask())
	default:
		doubts.Raise(catalog.DoubtMissedStores, indexer.Device.Mask())
	}
}
