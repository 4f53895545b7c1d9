package diagnose

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// doubtLinger is how long a doubt outlasts its cause. It exceeds the 0.55 s for which a replica may lag without a
// mark, and limits a cause that comes and goes to two Raft commands a second.
const doubtLinger = time.Second

// doubtHistory is what a rank remembers between two calls of ReviewDoubts.
type doubtHistory struct {
	missedIn  uint64         // the incarnation whose missed stores are already among its doubts
	lingering catalog.Doubts // those that are reported whether or not their causes last
	endedAt   time.Time      // when the first of those causes ended; zero = none has
}

// InheritDoubts continues the doubts of an adopted incarnation. complete is false if the catalog may lack some, because
// its previous ingest node could not commit them. The owners' cursors then tell whether stores were missed.
func (r *Rank) InheritDoubts(complete bool) {
	d := r.Reg.Reported &^ (catalog.DoubtJoining | catalog.DoubtEventsLost)
	mayLackStores := !complete && r.Baseline != ingest.BaselineInherited && !r.listed()
	if r.Reg.Reported&catalog.DoubtEventsLost != 0 || mayLackStores {
		d |= catalog.DoubtMissedStores
	}
	r.Doubts.Raise(d, indexer.AllTiers.Mask())
	r.missedIn = r.Reg.Incarnation
}

// InheritLoss follows InheritDoubts if the predecessor has dropped blocks, and may have failed before Raft committed
// the reason. An inherited doubt that lasts until all tiers are replaced covers those blocks too.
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
	if r.Loading() { // the dump has ended them, but is not applied yet
		d |= r.lingering
	}
	// The first minutes after a clear have a name of their own, which is also a problem in the status.
	incomplete := d & (catalog.DoubtJoining | catalog.DoubtMissedStores)
	if incomplete != 0 && now.Sub(r.LastCleared(canReplay)) < ReportedFor {
		d = d&^incomplete | catalog.DoubtEventsLost
		r.lingering &^= incomplete
	}
	return r.linger(d, now)
}

// linger adds the doubts whose causes have just ended.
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

func (r *Rank) currentDoubts(canReplay bool, now time.Time) catalog.Doubts {
	doubts := &r.Doubts
	stats := r.Tr.Stats()
	r.reviewMissedStores(stats.Orphans, canReplay, now)
	doubts.Set(catalog.DoubtJoining, r.Unheard(canReplay))
	doubts.Set(catalog.DoubtDegraded, r.Degraded != "")
	r.Events.ReviewDoubts(&stats)
	return doubts.All()
}

// Unheard reports whether nothing has shown yet whether the engine's cache is empty.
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
	healing := orphans > 0 && r.Events.Heal.Active() && !r.Inheriting()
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
