package roster

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// rung is a position on the ladder that serves both relief and return:
//
//	nothing -- replicas only -- 1/4 -- 1/2 -- 3/4 -- the whole share of streams
type rung uint8

const (
	bottom       rung = 0
	replicasOnly rung = 1
	quarter      rung = 2
	top          rung = 5
)

// share returns the part of its share of the streams that a member on this rung may have.
func (r rung) share() float64 {
	return float64(max(r, replicasOnly)-replicasOnly) / float64(top-replicasOnly)
}

// position is what Raft stores of a member on the ladder.
type position struct {
	rung  rung
	cause string // of its quarantine; "" = it has none
}

func positionOf(m state.Member) position {
	if q := m.Quarantine; !q.IsZero() {
		return position{rung: min(rung(q.Step), top-1), cause: q.Cause}
	}
	return position{rung: top - min(rung(m.Reduced), top-quarter)}
}

// inQuarantine reports whether the member is Quarantined, Sidelined or Returning.
func (p position) inQuarantine() bool { return p.cause != "" }

// command returns the command that moves a member here.
func (p position) command(m state.Member) state.Command {
	set := &state.SetQuarantine{Member: m.Name, Boot: m.Boot}
	if !p.inQuarantine() || p.rung == top {
		set.Reduced = uint8(top - p.rung)
	} else {
		set.To = state.Quarantine{Cause: p.cause, Step: uint8(p.rung)}
	}
	return state.Command{Quarantine: set}
}

func (p position) state() States {
	switch {
	case p.rung == top:
		return Normal
	case !p.inQuarantine():
		return Reduced
	case p.rung == bottom:
		return Quarantined
	}
	return Returning
}

// ladder is a process's position and how it got there. Every node derives it from the views.
type ladder struct {
	position
	since       time.Time // when it reached the position
	descended   bool      // it came from above, so it waits for its backoff
	descendedAt time.Time // when it last moved down
	relapses    int       // descents that began during or soon after a climb

	recalledAt  time.Time // when its quarantine last ended early
	onProbation bool      // it has not passed a trial at the top since then

	trial       admission.Deadline // runs while it keeps up at this position
	passedTrial bool               // that deadline has expired
	bandwidth   bandwidth
}

// newLadder returns the ladder of a process that has just started.
func newLadder() ladder { return ladder{position: position{rung: top}} }

// moveTo records a change of position.
func (l *ladder) moveTo(now time.Time, to position, period time.Duration) {
	if to == l.position {
		return
	}
	if l.sidelined() && to.rung == bottom { // the backoff runs since it was sidelined
		l.position = to
		return
	}
	descends := to.rung < l.rung
	if descends {
		l.noteDescent(now, period)
	}
	if to.inQuarantine() {
		l.onProbation = false
	}
	if to.rung > l.rung+1 { // an ordinary return takes one rung at a time
		l.recalledAt = now
		l.onProbation = true
	}
	l.position = to
	l.since = now
	l.descended = descends
	l.bandwidth = untested
	l.resetTrial()
}

// noteDescent counts a relapse, unless the member was already descending or had long been at the top.
func (l *ladder) noteDescent(now time.Time, period time.Duration) {
	l.descendedAt = now
	if l.descended {
		return
	}
	if l.rung == top && now.Sub(l.since) >= maxBackoffPeriods*period {
		l.relapses = 0
	} else {
		l.relapses++
	}
}

func (l *ladder) resetTrial() {
	l.trial = admission.Deadline{}
	l.passedTrial = false
}

// sidelined tells Sidelined from Returning, which Raft stores alike on this rung.
func (l *ladder) sidelined() bool { return l.rung == replicasOnly && l.descended }

// backoff returns how many periods a member stays down.
func (l *ladder) backoff() int {
	periods := minBackoffPeriods
	for range l.relapses {
		periods = min(4*periods, maxBackoffPeriods)
	}
	return periods
}
