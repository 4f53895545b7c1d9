package diagnose

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A rank's condition (catalog.Condition) records whether its stream is behind its engine. Each slot reports its
// condition to the catalog, so that every node marks the responses that credit a lagging rank.

// conditionGrace keeps gaps and reconnections that last less than a tick out of the Raft log.
const conditionGrace = 100 * time.Millisecond

// Connection is what a rank's condition needs from its source and stream.
type Connection struct {
	Paused, Connected, CanReplay bool
	Proved                       bool          // see ingest.Sequencer.Proved
	Overloaded                   bool          // this node may be the cause of a missing connection
	DeadAfter                    time.Duration // see stream.Config
}

// staleness records how long a rank has not been current.
type staleness struct {
	seen   catalog.Condition  // the latest result of observedCondition
	behind time.Time          // when seen ceased to be Current
	dead   admission.Deadline // runs while seen is Disconnected
}

// ConditionSettled reports whether the catalog has the condition that was last observed.
func (r *Rank) ConditionSettled() bool { return r.Reg.Condition == r.seen }

// observedCondition derives the condition from the stream's state. If ok is false, the condition should not change.
func (r *Rank) observedCondition(c Connection) (condition catalog.Condition, ok bool) {
	st := r.Stream
	unfed := !c.Connected || st == nil
	mayReplayUnmarked := r.Reg.Condition == catalog.Current && c.CanReplay
	// A pool's Gap marks every response, so it must end with the connection even if the slot is empty.
	markedPool := r.Reg.MayBeReloaded() && !r.Reg.Condition.Follows()
	switch {
	case r.Phase == ingest.SlotSalvaging && !r.Reg.CatchingUp:
		return catalog.Gap, true
	case r.Phase.Writes() && r.liveWithGap():
		return catalog.Gap, true
	case r.Phase.Writes() && r.Reloading && c.Connected && !c.Paused:
		return catalog.Gap, true
	case r.Phase.Writes() && r.Reloading && r.Used && !c.Paused: // also while it catches up after a failover
		return catalog.Disconnected, true
	case !r.Phase.Writes() || r.Reg.CatchingUp: // no score relies on the slot, or responses are partial anyway
		return 0, false
	case !r.Used && unfed && !mayReplayUnmarked && !markedPool:
		return 0, false // the slot is empty, and no replay of old batches can begin unmarked
	case c.Paused:
		return catalog.Paused, true
	case !c.Connected:
		return catalog.Disconnected, true
	case st == nil:
		return 0, false
	case st.Phase == ingest.StreamJoining:
		return catalog.Replaying, true
	case st.Phase.Replays():
		return catalog.Gap, true
	default:
		return catalog.Current, st.Phase.Current() && c.Proved
	}
}

// liveWithGap reports whether the stream applies live batches although earlier ones may be missing.
func (r *Rank) liveWithGap() bool {
	return r.Stream != nil && r.Stream.Gapped && r.Stream.Phase.Current()
}

// Condition returns the condition that the catalog should have for the stream, without regard to cache groups. A short
// gap or disconnection is not reported, and one that lasts for DeadAfter becomes Dead.
//
// recovered is true if the stream has become current again. The caller must not propose that condition until the
// replicas have applied the frames of the catch-up.
func (r *Rank) Condition(c Connection, now time.Time) (condition catalog.Condition, recovered bool) {
	have := r.Reg.Condition
	if have.Follows() {
		have = catalog.Current
	}
	seen, ok := r.observedCondition(c)
	if !ok {
		return have, false
	}
	if r.seen == catalog.Current {
		r.behind = now
	}
	if seen == catalog.Disconnected && r.seen != seen {
		r.dead = admission.NewDeadline(now, c.DeadAfter)
	}
	r.seen = seen
	immediate := seen == catalog.Replaying || seen == catalog.Paused || r.Phase == ingest.SlotSalvaging || r.Reloading
	switch {
	case seen == catalog.Current && have != catalog.Current:
		return seen, true
	case have == catalog.Dead: // a rank stays Dead until its engine run is proved and its stream has caught up
	case seen == catalog.Disconnected && c.DeadAfter > 0 && r.dead.Expired(now, c.Overloaded):
		return catalog.Dead, false
	case immediate || now.Sub(r.behind) >= conditionGrace:
		return seen, false
	}
	return have, false
}
