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
	bottom, replicasOnly, quarter, top rung = 0, 1, 2, 5
)

func (r rung) share() float64 {
	return float64(max(r, replicasOnly)-replicasOnly) / float64(top-replicasOnly)
}

// place is what Raft stores of a member's position.
type place struct {
	rung  rung
	cause string // of its quarantine; "" = it has none
}

func placeOf(m state.Member) place {
	if q := m.Quarantine; !q.IsZero() {
		return place{min(rung(q.Step), top-1), q.Cause}
	}
	return place{rung: top - min(rung(m.Reduced), top-quarter)}
}

func (p place) command(m state.Member) state.Command {
	set := &state.SetQuarantine{Member: m.Name, Boot: m.Boot}
	if p.cause == "" || p.rung == top {
		set.Reduced = uint8(top - p.rung)
	} else {
		set.To = state.Quarantine{Cause: p.cause, Step: uint8(p.rung)}
	}
	return state.Command{Quarantine: set}
}

func (p place) state() States {
	switch {
	case p.rung == top:
		return Normal
	case p.cause == "":
		return Reduced
	case p.rung == bottom:
		return Quarantined
	}
	return Returning
}

// ladder is a process's place and how it got there. Every node derives it from the views.
type ladder struct {
	place
	since    time.Time // when it reached the place
	fell     bool      // it came from above, so it waits for its backoff
	fellAt   time.Time // when it last moved down
	relapses int       // descents that began during or soon after a climb

	recalledAt time.Time // when its quarantine last ended early
	unproven   bool      // it has not kept up for a step since then

	step    admission.Deadline // runs while it keeps up at this place
	stepped bool               // that deadline has expired
}

func (l *ladder) moveTo(now time.Time, to place, period time.Duration) {
	if to == l.place {
		return
	}
	if l.fell && l.rung == replicasOnly && to.rung == bottom { // the backoff runs since it was sidelined
		l.place = to
		return
	}
	down := to.rung < l.rung
	if down {
		l.fellAt = now
	}
	switch {
	case !down || l.fell:
	case l.rung == top && now.Sub(l.since) >= maxBackoffPeriods*period:
		l.relapses = 0
	default:
		l.relapses++
	}
	l.unproven = l.unproven && to.cause == ""
	if to.rung > l.rung+1 {
		l.recalledAt, l.unproven = now, true
	}
	l.place, l.since, l.fell, l.step, l.stepped = to, now, down, admission.Deadline{}, false
}

// backoff returns how many periods a member stays down.
func (l *ladder) backoff() int {
	return min(minBackoffPeriods<<min(2*l.relapses, 8), maxBackoffPeriods)
}
