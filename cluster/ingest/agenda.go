package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/transport"
)

// A tick visits only the sources that are due:
//
//	dirty, or waiting for something   every tick
//	only applying batches in order    every flowTicks ticks
//	idle                              every quietTicks ticks, and for a probe or check
const (
	// An idle source whose owners lack its cursor is treated as flowing for settleTicks.
	settleTicks, quietTicks = 5, 25
	// flowingPerTick is about how many flowing sources a tick visits, until each is visited only
	// once per Config.CursorEvery.
	flowingPerTick = 48
)

// agenda holds each source under the number of the tick that visits it next.
type agenda struct {
	start   time.Time           // of tick 0
	current int64               // number of the latest tick
	sources map[int64][]*source // an entry counts only if it matches source.dueTick
}

// add has s visited at tick n, or at the next one if n has passed. An earlier visit stays.
func (a *agenda) add(s *source, n int64) {
	if n = max(n, a.current+1); s.dueTick == 0 || n < s.dueTick {
		s.dueTick = n
		a.sources[n] = append(a.sources[n], s)
	}
}

// visitDue ticks the sources that are due. A late tick also does the work of those that it skipped.
func (l *loop) visitDue(now time.Time) {
	a := &l.agenda
	a.current = max(a.current+1, int64(now.Sub(a.start)/l.cfg.Tick))
	for n, due := range a.sources {
		if n > a.current {
			continue
		}
		delete(a.sources, n)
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

// markDirty has the next tick visit the source and publish its status.
func (s *source) markDirty() {
	s.dirty = true
	s.loop.agenda.add(s, 0)
}

// markFlow notes progress that changes only counters and positions.
func (s *source) markFlow() {
	if !s.flowed {
		s.flowed = true
		if l := s.loop; s.dueTick > l.agenda.current+l.flowTicks()+1 || l.flowTicks() == 1 { // it was idle
			l.agenda.add(s, s.spreadTick())
		}
	}
}

// spreadTick returns a tick within flowTicks that depends on the source, so that sources which
// begin together do not stall the loop together.
func (s *source) spreadTick() int64 {
	return s.loop.agenda.current + 1 + int64(s.spec.ID*0x9e3779b97f4a7c15>>33)%s.loop.flowTicks()
}

// plan schedules the next visit. wasDirty says that this one was out of turn.
func (s *source) plan(now time.Time, wasDirty bool) {
	l := s.loop
	s.dueTick = 0
	if s.dirty || !s.steady() {
		l.agenda.add(s, 0)
		return
	}
	// Idle sources run together, so that their cursors share packets.
	until := now.Add(transport.UntilTogether(now, quietTicks*l.cfg.Tick))
	if s.flowing(now) {
		if until = now.Add(time.Duration(l.flowTicks()) * l.cfg.Tick); wasDirty || l.flowTicks() == 1 {
			l.agenda.add(s, s.spreadTick())
		}
	}
	for _, st := range s.streams {
		if due := st.due(now); !due.IsZero() && due.Before(until) {
			until = due
		}
	}
	l.agenda.add(s, int64((until.Sub(l.agenda.start)+l.cfg.Tick-1)/l.cfg.Tick))
}

// steady reports that no timeout or proposal is pending, apart from probes and checks.
func (s *source) steady() bool {
	if !s.connected || s.topicCheckDue() {
		return false
	}
	for _, sl := range s.ordered {
		if !sl.phase.Writes() || sl.heal.active() || sl.reg.Standing != sl.standing.seen {
			return false
		}
	}
	for _, st := range s.streams {
		if st.Phase != sequence.Live {
			return false
		}
	}
	return true
}

// flowing reports recent batches that the status or the owners do not reflect yet.
func (s *source) flowing(now time.Time) bool {
	cfg := s.loop.cfg
	recent := now.Sub(s.changed) < max(settleTicks*cfg.Tick, cfg.CursorEvery)
	for _, sl := range s.ordered {
		st := sl.stream()
		if sl.acked.waits || recent && st != nil && (!st.Cursor.Set || sl.told.next != st.Cursor.Seq+1) {
			return true
		}
	}
	return s.flowed
}
