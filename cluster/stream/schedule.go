package stream

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/transport"
)

// A tick visits only the sources that are due:
//
//	dirty, or a timeout is pending    every tick
//	only applying batches in order    every flowTicks ticks
//	idle                              every quietTicks ticks, and for a probe or check
const (
	// A source is flowing while it applies batches in order. After its latest change, it still counts as flowing until
	// its cursor has been sent to the owners, but at most for settleTicks or Config.CursorEvery, whichever is longer.
	settleTicks = 5
	quietTicks  = 25
	// flowingPerTick is roughly how many flowing sources a tick visits. It is exceeded if a source would
	// otherwise be visited less than once per Config.CursorEvery.
	flowingPerTick = 48
	// idlePerTick is roughly how many idle sources a tick visits. Each is visited once in quietTicks.
	idlePerTick = 128
)

// schedule orders the visits of a loop's sources by tick number.
type schedule struct {
	start   time.Time           // time of tick 0
	current int64               // number of the latest tick
	sources map[int64][]*source // by tick number; an entry is stale unless the number equals source.dueTick
}

// add schedules s for tick n, or for the next tick if n has passed. It keeps an earlier scheduled visit.
func (c *schedule) add(s *source, n int64) {
	n = max(n, c.current+1)
	if s.dueTick == 0 || n < s.dueTick {
		s.dueTick = n
		c.sources[n] = append(c.sources[n], s)
	}
}

// visitDue ticks the sources that are due. A late tick also visits the sources of the ticks that it skipped.
func (l *loop) visitDue(now time.Time) {
	c := &l.schedule
	c.current = max(c.current+1, int64(now.Sub(c.start)/l.cfg.Tick))
	for n, due := range c.sources {
		if n > c.current {
			continue
		}
		delete(c.sources, n)
		for _, s := range due {
			switch {
			case s.dueTick != n:
			case l.sources[s.spec.ID] == s:
				s.tick(now)
			default: // closed, or on standby for a handover
				s.dueTick = 0
			}
		}
	}
}

// flowTicks is the number of ticks between visits of a flowing source.
func (l *loop) flowTicks() int64 {
	return max(1, min(int64(l.cfg.CursorEvery/l.cfg.Tick), int64(1+len(l.sources)/flowingPerTick)))
}

// markDirty schedules the source for the next tick and marks its published status as outdated.
func (s *source) markDirty() {
	s.dirty = true
	s.loop.schedule.add(s, 0)
}

// markFlow records progress that changes only counters and positions, and so needs no prompt visit.
func (s *source) markFlow() {
	if !s.flowed {
		s.flowed = true
		if l := s.loop; s.dueTick > l.schedule.current+l.flowTicks()+1 || l.flowTicks() == 1 { // it was idle
			l.schedule.add(s, s.spreadTick())
		}
	}
}

// spreadTick returns one of the next flowTicks ticks, chosen by a hash of the source ID. Sources that become
// active together are thus visited in different ticks and do not stall the loop.
func (s *source) spreadTick() int64 {
	next, n := s.loop.schedule.current+1, s.loop.flowTicks()
	return next + (s.spread(n)+n-next%n)%n
}

// spread returns a number below n that depends only on the source's ID.
func (s *source) spread(n int64) int64 { return int64(s.spec.ID*0x9e3779b97f4a7c15>>33) % n }

// plan schedules the source's next visit.
func (s *source) plan(now time.Time) {
	l := s.loop
	s.dueTick = 0
	if s.dirty || !s.steady() {
		l.schedule.add(s, 0)
		return
	}
	until := s.nextIdleVisit(now)
	if s.flowing(now) {
		until = now.Add(time.Duration(l.flowTicks()) * l.cfg.Tick)
		l.schedule.add(s, s.spreadTick())
	}
	for _, st := range s.streams {
		if due := st.due(now); !due.IsZero() && due.Before(until) {
			until = due
		}
	}
	l.schedule.add(s, int64((until.Sub(l.schedule.start)+l.cfg.Tick-1)/l.cfg.Tick))
}

// nextIdleVisit returns the time of an idle source's next visit. Idle sources share a tick, so that their cursors share
// network packets. Thousands in one tick would stall the loop, so a loop with that many spreads them over several
// ticks.
func (s *source) nextIdleVisit(now time.Time) time.Time {
	l := s.loop
	ticks := min(1+len(l.sources)/idlePerTick, quietTicks)
	offset := time.Duration(s.spread(int64(ticks))) * l.cfg.Tick
	return now.Add(transport.UntilTogether(now.Add(-offset), quietTicks*l.cfg.Tick))
}

// steady reports whether the source has no pending timeout or proposal, apart from probes and checks.
func (s *source) steady() bool {
	if !s.connected || s.topicCheckDue() {
		return false
	}
	unsettled := func(sl *slot) bool {
		proposing := !sl.report.ConditionSettled() || !sl.doubtsSettled()
		return !sl.Phase.Writes() || sl.heal.Active() || proposing
	}
	recovering := func(st *stream) bool { return st.Phase != ingest.StreamLive }
	return !slices.ContainsFunc(s.slots, unsettled) && !slices.ContainsFunc(s.streams, recovering)
}

// flowing reports whether the source has recent batches that its status or the owners do not reflect yet.
func (s *source) flowing(now time.Time) bool {
	cfg := s.loop.cfg
	recent := now.Sub(s.changed) < max(settleTicks*cfg.Tick, cfg.CursorEvery)
	return s.flowed || slices.ContainsFunc(s.slots, func(sl *slot) bool {
		cursorDue := recent && sl.stream != nil && !sl.CursorSent()
		return sl.Acked.Waits || cursorDue
	})
}

// pollEvery is the interval of poll. It is much shorter than a tick, because partial responses, handovers and
// unregistrations all last until a poll sees that they can end.
const pollEvery = 5 * time.Millisecond

// pollsPerInterval limits how many sources and purges a loop polls per pollEvery. With more of them, the interval
// grows. Otherwise the CPU cost of a large failover would grow with the square of its streams.
const pollsPerInterval = 128

// watch adds a source to those that poll visits. The source stays there while it has a handover, or a slot that waits
// for the owners.
func (l *loop) watch(s *source) {
	l.watched[s] = true
	l.startPolling()
}

func (l *loop) startPolling() {
	if l.pollDue.IsZero() {
		l.pollDue = l.tl.Now()
		l.tl.AfterFunc(0, l.poll)
	}
}

// poll advances all work that waits for the owners or for another node: handovers, catch-ups after a failover, returns
// to the condition Current, and purges. It schedules itself again while any is left.
func (l *loop) poll() {
	now := l.tl.Now()
	excused := now.Sub(l.pollDue) >= l.cfg.Tick || l.overloaded()
	l.rounds.advance(now)
	for s := range l.watched {
		again := s.pollHandover(now)
		for _, sl := range s.slots {
			if sl.Reg.CatchingUp {
				sl.pollCatchUp(now, excused)
			}
			if sl.currentApplied != nil {
				sl.tickCondition(now)
			}
			again = again || sl.Reg.CatchingUp || sl.currentApplied != nil
		}
		if !again {
			delete(l.watched, s)
		}
	}
	if len(l.watched) == 0 {
		l.rounds.end()
	}
	l.reportPurges()
	l.pollDue = time.Time{}
	if waiting := len(l.watched) + len(l.purges); waiting > 0 {
		delay := pollEvery * time.Duration(max(waiting, pollsPerInterval)) / pollsPerInterval
		l.pollDue = now.Add(delay)
		l.tl.AfterFunc(delay, l.poll)
	}
}
