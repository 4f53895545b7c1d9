package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A rank's standing (catalog.Standing) records whether its stream is behind its engine. Each slot reports its
// standing to the catalog, so that every node marks the responses that credit a lagging rank.

// standingGrace keeps gaps and reconnections that last less than a tick out of the Raft log.
const standingGrace = 100 * time.Millisecond

// standingReport is a slot's state for keeping its standing in the catalog current. Only the loop goroutine uses it.
type standingReport struct {
	seen           catalog.Standing // the latest result of observedStanding
	behind         time.Time        // when seen ceased to be Current
	disconnectedAt time.Time        // when seen became Disconnected
	proposal       proposal         // for Deps.SetStanding
}

// observedStanding derives the standing from the stream's state. If ok is false, the standing should not change.
func (sl *slot) observedStanding() (standing catalog.Standing, ok bool) {
	s, st := sl.src, sl.stream
	switch {
	case sl.Phase == transfer.Salvaging && !sl.Reg.Filling:
		return catalog.Gap, true
	case !sl.Phase.Writes() || sl.Reg.Filling: // nothing is credited
		return 0, false
	case !sl.Used && (sl.Reg.Standing != catalog.Current || !sl.hasReplayEndpoint()) && (!s.connected || st == nil):
		return 0, false // the slot is empty, and no replay of old batches can begin unmarked
	case s.paused:
		return catalog.Paused, true
	case !s.connected:
		return catalog.Disconnected, true
	case st == nil:
		return 0, false
	case st.Phase == sequence.Joining:
		return catalog.Replaying, true
	case st.Phase.Replays():
		return catalog.Gap, true
	default:
		return catalog.Current, st.Phase.Current() && st.Proved(st.facts())
	}
}

// wantedStanding is the standing that the catalog should have now.
func (sl *slot) wantedStanding(now time.Time) catalog.Standing {
	want := sl.streamStanding(now)
	if want == catalog.Current && sl.events.Untracked() {
		return catalog.Untracked
	}
	return want
}

// streamStanding is wantedStanding without regard to cache groups.
func (sl *slot) streamStanding(now time.Time) catalog.Standing {
	r, have := &sl.standing, sl.Reg.Standing
	if have == catalog.Untracked {
		have = catalog.Current
	}
	seen, ok := sl.observedStanding()
	if !ok {
		sl.currentApplied = nil
		return have
	}
	if r.seen == catalog.Current {
		r.behind = now
	}
	if r.seen != catalog.Disconnected {
		r.disconnectedAt = now
	}
	r.seen = seen
	if seen != catalog.Current || have == catalog.Current {
		sl.currentApplied = nil
	}
	deadAfter := sl.src.loop.cfg.DeadAfter
	switch {
	case seen == catalog.Current && have != catalog.Current:
		return sl.currentOnceApplied()
	case have == catalog.Dead: // it stays Dead until the engine run is proved and the stream has caught up
		return have
	case seen == catalog.Disconnected && deadAfter > 0 && now.Sub(r.disconnectedAt) >= deadAfter:
		return catalog.Dead
	case seen == catalog.Replaying || seen == catalog.Paused || sl.Phase == transfer.Salvaging || now.Sub(r.behind) >= standingGrace:
		return seen
	}
	return have
}

// currentOnceApplied returns Current once the replicas have applied the catch-up, and until then the old standing.
func (sl *slot) currentOnceApplied() catalog.Standing {
	if sl.currentApplied == nil {
		sl.currentApplied = sl.appliedBarrier()
		sl.src.loop.watch(sl.src)
	}
	if sl.currentApplied() {
		return catalog.Current
	}
	return sl.Reg.Standing
}

// tickStanding proposes the wanted standing if it differs from the catalog's, one command at a time.
func (sl *slot) tickStanding(now time.Time) {
	s, l := sl.src, sl.src.loop
	if l.m.deps.SetStanding == nil {
		return
	}
	if want := sl.wantedStanding(now); want != sl.Reg.Standing {
		l.propose(&sl.standing.proposal, [2]uint64{sl.Reg.Life, uint64(want)}, l.cfg.RetryMin, func(done func(error)) {
			l.m.deps.SetStanding(s.spec.Instance, sl.rank, sl.Reg.Life, s.epoch, want, done)
		}, func(error) { sl.tickStanding(l.tl.Now()) }) // the stream may have changed meanwhile
	}
}

// postStanding runs tickStanding as soon as the current step is complete.
func (sl *slot) postStanding() {
	if l := sl.src.loop; l.m.deps.SetStanding != nil {
		l.tl.Post(func() { sl.tickStanding(l.tl.Now()) })
	}
}

// updateStanding reports a change of the stream's state without waiting for the next tick.
func (st *stream) updateStanding() {
	for _, sl := range st.slots {
		sl.postStanding()
	}
}
