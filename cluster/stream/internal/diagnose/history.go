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
	// Discarded is true if blocks or queued batches were discarded, and it is not yet known whether that was a loss. It
	// was none if the next incarnation receives all batches of the engine's current run, live or from a replay.
	Discarded   bool
	discardedAt time.Time // time of the latest NoteDiscard
	drops
}

// NoteDiscard counts a clear whose blocks a replay may still restore. Account later decides whether it was a loss.
func (r *Rank) NoteDiscard(cause ingest.ClearCause, now time.Time) {
	r.N.Clears[cause]++
	r.Discarded = true
	r.discardedAt = now
}

// LastCleared returns when the slot last lost blocks. A discard that is still undecided counts as a loss if no replay
// is possible. Only the engine's next batch could then show that nothing was lost, and that batch may never come.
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

// Account adds the growth of the rank's counters to total, and records the time of any new loss or drop. If a failover,
// a reconnection or a restart has discarded the slot's blocks, Account counts a loss once the stream has resumed later
// than the engine's first batch. keep is true under KeepOnLoss, where a loss only degrades a slot.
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

// AddLoss adds the rank's recent clear or discard to l, which a handover carries to the successor, so that the report
// continues there. bit is the rank's bit in l's sets.
func (r *Rank) AddLoss(l *state.Loss, bit uint64, now time.Time) {
	if !r.ClearedAt.IsZero() {
		if age := now.Sub(r.ClearedAt); l.Cleared == 0 || age < l.Age {
			l.Age = age
		}
		l.Cleared |= bit
	}
	// A discard is passed on only if the stream has no cursor. With a cursor, the successor inherits the slot. An
	// inherited slot counts as having missed batches, so Account would mistake the discard for a loss.
	if r.Discarded && !r.Used && !r.Stream.Cursor.Set {
		l.Discarded |= bit
		l.Age = cmp.Or(l.Age, now.Sub(r.discardedAt))
	}
}

// ContinueLoss runs on the successor, and restores what AddLoss has recorded. The outgoing node has already counted
// those losses, so they are not counted again.
func (r *Rank) ContinueLoss(l state.Loss, bit uint64, now time.Time) {
	if l.Cleared&bit != 0 {
		r.ClearedAt = now.Add(-l.Age)
	}
	if l.Discarded&bit != 0 {
		r.Discarded = true
		r.discardedAt = now.Add(-l.Age)
	}
}
