package diagnose

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// History is a rank's record of counters and losses across incarnations.
type History struct {
	accounted ingest.RankCounters // the part of the slot's counters that is already in the Totals
	ClearedAt time.Time           // when a loss last cleared the slot
	// Discarded is true if blocks or queued batches were discarded, and the next incarnation has not yet shown
	// whether the stream can still deliver everything that the engine holds.
	Discarded   bool
	discardedAt time.Time // time of the latest NoteDiscard
	drops
}

// NoteDiscard counts a clear that a replay may still recover from.
func (r *Rank) NoteDiscard(cause ingest.ClearCause, now time.Time) {
	r.N.Clears[cause]++
	r.Discarded = true
	r.discardedAt = now
}

// LastCleared returns when the slot last lost blocks. Without a replay only the next batch can show
// that a discarded incarnation was no loss, and that batch may never come.
func (r *Rank) LastCleared(canReplay bool) time.Time {
	st := r.Stream
	if !r.Discarded || !r.discardedAt.After(r.ClearedAt) {
		return r.ClearedAt
	}
	replayFails := st != nil && st.ReplayFails()
	mayLackBatches := st == nil || !st.Cursor.Set || st.Missed()
	if (!canReplay || replayFails) && mayLackBatches {
		return r.discardedAt
	}
	return r.ClearedAt
}

// Account adds the rank's counter increments to total, and dates its losses. It counts a loss if the slot's blocks
// were discarded in a failover, a reconnection or a restart, and the stream then resumed after the engine's first
// batch. keep is true if a loss only degrades a slot.
func (r *Rank) Account(total *ingest.RankCounters, keep bool, now time.Time) {
	if r.N.Degraded > r.accounted.Degraded && !keep {
		r.ClearedAt = now
	}
	switch {
	case !r.Discarded || !r.Phase.Writes() || !r.Used:
	case r.MissedBatches():
		r.N.Degraded++
		r.Discarded = false
		r.ClearedAt = now
	default:
		r.Discarded = r.Short()
	}
	if r.N.Shed > r.accounted.Shed {
		r.ShedAt = now
	}
	AddGrowth(total, &r.accounted, &r.N)
	r.accounted = r.N
}

// Continue carries over the counters and losses of the same rank under an earlier assignment epoch.
func (r *Rank) Continue(old *Rank) {
	AddGrowth(&r.N, &ingest.RankCounters{}, &old.accounted)
	own := r.History
	r.History = old.History
	r.ShedAt = old.ShedAt
	r.uncounted = old.Lacking
	if own.Discarded { // a slot without replay has started over already
		r.Discarded = true
		r.discardedAt = own.discardedAt
	}
}

// AddLoss adds what the successor in a handover needs to keep reporting the rank with the given bit as cleared.
func (r *Rank) AddLoss(l *state.Loss, bit uint64, now time.Time) {
	if !r.ClearedAt.IsZero() {
		if age := now.Sub(r.ClearedAt); l.Cleared == 0 || age < l.Age {
			l.Age = age
		}
		l.Cleared |= bit
	}
	// With a cursor, the successor inherits the slot, which it would mistake for missed batches.
	if r.Discarded && !r.Used && !r.Stream.Cursor.Set {
		l.Discarded |= bit
		l.Age = cmp.Or(l.Age, now.Sub(r.discardedAt))
	}
}

// ContinueLoss restores the outgoing node's result of AddLoss. Losses that it counted are not counted again.
func (r *Rank) ContinueLoss(l state.Loss, bit uint64, now time.Time) {
	if l.Cleared&bit != 0 {
		r.ClearedAt = now.Add(-l.Age)
	}
	if l.Discarded&bit != 0 {
		r.Discarded = true
		r.discardedAt = now.Add(-l.Age)
	}
}
