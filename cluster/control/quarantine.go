package control

import (
	"cmp"
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// The leader quarantines a member that stays behind while it reads less than its peers, if they have room:
//
//	full share --behind--> isolated --backoff--> replicas --> 1/4 --> 1/2 --> 3/4 of its streams --> full share
//	                           ^------------------------- behind at any step -----------'
//
// Its times are multiples of Config.StuckAfter, which is also how long a member must stay behind.
const (
	// stepPeriods is how long each step of a return lasts.
	stepPeriods = 2
	// noRoomPeriods is how long the other members may be behind, as they are while they replay the streams.
	noRoomPeriods = 4
	// The first backoff is minBackoffPeriods. It grows fourfold with each relapse, up to maxBackoffPeriods.
	minBackoffPeriods, maxBackoffPeriods = 12, 72

	// A member is slow at once if it reads less than slowerThan of what its peers read. One that reads about as much may
	// only be full, so a smaller share is tried for noRoomPeriods. One that reads far more than each peer has a
	// load that would overwhelm the next member too.
	slowerThan = 0.75
)

// quarantine decides on quarantines. It has no I/O or clock, and belongs to the goroutine of Run. Every node
// follows the views, so that a new leader continues the backoffs.
type quarantine struct {
	period    time.Duration // Config.StuckAfter
	members   map[string]*memberPace
	notBefore time.Time // of the next quarantine, after one for which there was no room
}

// memberPace is the history of one process of a member.
type memberPace struct {
	boot       uint64
	current    state.Quarantine
	since      time.Time // when current began
	relapses   int
	isolatedAt time.Time
	step       admission.Deadline // ends the current step of a return

	// Only the leader has these.
	reported    time.Time          // when it last responded
	behindAt    time.Time          // when it last was behind
	behindSince time.Time          // the beginning of that period
	tolerated   admission.Deadline // runs during that period
	stays       bool               // that deadline has expired
	cause       string
	utilization float64
	queuedAt    time.Time         // when it last reported Intake.Queued
	totals      map[uint64]uint64 // SourceIntake.Bytes in its latest report
	read        float64           // event bytes; each round halves those of the earlier ones
}

// follow updates the members from a view.
func (q *quarantine) follow(now time.Time, v *state.View) {
	members := make(map[string]*memberPace, len(v.Members))
	for _, m := range v.Members {
		p := q.members[m.Name]
		if p == nil || p.boot != m.Boot {
			p = &memberPace{boot: m.Boot}
		}
		members[m.Name] = p
		if p.current == m.Quarantine {
			continue
		}
		if m.Quarantine.Isolated() {
			p.relapses, p.isolatedAt = p.relapses+1, now
			if p.current.IsZero() && now.Sub(p.since) >= maxBackoffPeriods*q.period {
				p.relapses = 0
			}
		}
		p.current, p.since, p.step = m.Quarantine, now, admission.Deadline{}
	}
	q.members = members
}

// observe records a round of health checks. pressed is set if the leader itself is under pressure.
func (q *quarantine) observe(now time.Time, v *state.View, replies []reply, pressed bool) {
	resyncing := map[string]uint64{}
	for _, j := range v.Jobs {
		maps.Copy(resyncing, j.Boots)
	}
	for _, p := range q.members {
		p.read /= 2
	}
	for _, a := range replies {
		p, in := q.members[a.member.Name], a.status.Intake
		if p == nil || p.boot != a.member.Boot {
			continue
		}
		if a.err == nil {
			p.noteReport(now, in)
		}
		if behind := a.err == nil && (in.Cause != "" || in.Behind) || a.err != nil && a.slow && !pressed; behind {
			_, target := resyncing[a.member.Name]
			q.noteBehind(now, p, in.Cause, target && len(p.totals) == 0) // a resync is a passing load
		} else if a.err == nil && now.Sub(p.behindAt) > q.period*3/(2*stuckRounds) { // one good round is no recovery
			p.tolerated, p.stays = admission.Deadline{}, false
		}
	}
}

func (p *memberPace) noteReport(now time.Time, in Intake) {
	totals := make(map[uint64]uint64, len(in.Sources))
	for _, s := range in.Sources {
		if before, known := p.totals[s.ID]; known && s.Bytes >= before {
			p.read += float64(s.Bytes - before)
		}
		totals[s.ID] = s.Bytes
	}
	p.reported, p.totals, p.utilization = now, totals, in.Utilization
	if in.Queued {
		p.queuedAt = now
	}
}

func (q *quarantine) noteBehind(now time.Time, p *memberPace, cause string, excused bool) {
	if !p.tolerated.Set() || now.Sub(p.behindAt) > noRoomPeriods*q.period {
		// Each report stands for a round. A member that returns with streams gets only one.
		wait := q.period * (stuckRounds - 1) / stuckRounds
		if !p.current.IsZero() && p.current.Share() > 0 {
			wait = 0
		}
		p.tolerated, p.behindSince = admission.NewDeadline(now, wait), now
	}
	p.behindAt, p.cause, p.stays = now, cmp.Or(cause, p.cause), p.tolerated.Expired(now, excused)
}

// calm reports whether a member has kept up for a whole period.
func (q *quarantine) calm(now time.Time, p *memberPace) bool {
	return now.Sub(p.reported) < q.period && now.Sub(p.behindAt) >= q.period
}

// keptUp reports whether a member was not behind in its latest report.
func (q *quarantine) keptUp(name string) bool {
	p := q.members[name]
	return p != nil && p.current.IsZero() && p.reported.After(p.behindAt)
}

func (q *quarantine) staysLong(p *memberPace) bool {
	return p.stays && p.behindAt.Sub(p.behindSince) >= noRoomPeriods*q.period
}

// peersOf describes the live members, other than one, that have their full share.
type peersOf struct {
	live, all, calm, overloaded int     // live also counts the members without a full share, and that one
	read, utilization           float64 // sums over the calm ones; read is per weight
	mostRead                    float64 // of any calm one
}

func (q *quarantine) peers(now time.Time, v *state.View, health map[string]plan.Health, of string) (s peersOf) {
	for _, m := range v.Members {
		p := q.members[m.Name]
		if m.Name != of && !isAlive(health, m.Name) {
			continue
		}
		if s.live++; m.Name == of || !m.TakesStreams() || !m.Quarantine.IsZero() {
			continue
		}
		s.all++
		switch {
		case q.calm(now, p):
			read := p.read / cmp.Or(m.Weight, 1)
			s.calm, s.read, s.mostRead, s.utilization = s.calm+1, s.read+read, max(s.mostRead, read), s.utilization+p.utilization
		case q.staysLong(p):
			s.overloaded++
		}
	}
	return s
}

// haveRoom reports whether the calm peers are a majority, and can take one more share as far as their utilization shows.
func (s peersOf) haveRoom() bool {
	calm := float64(s.calm)
	return 2*s.calm > s.live && s.utilization*(calm+1)/calm < calm
}

// decide returns at most one change, because each alters the conditions of the next.
func (q *quarantine) decide(now time.Time, v *state.View, health map[string]plan.Health) *state.SetQuarantine {
	if !v.Supports(state.Protocol10) {
		return nil
	}
	for _, m := range v.Members {
		if p := q.members[m.Name]; p.stays || !m.Quarantine.IsZero() {
			if next := q.next(now, v, health, m, p); next != m.Quarantine {
				return &state.SetQuarantine{Member: m.Name, Boot: m.Boot, To: next}
			}
		}
	}
	return nil
}

// next returns the quarantine that a member should have.
func (q *quarantine) next(now time.Time, v *state.View, health map[string]plan.Health, m state.Member, p *memberPace) state.Quarantine {
	peers, current, others := q.peers(now, v, health, m.Name), m.Quarantine, 0
	for _, x := range v.Members {
		if x.Name != m.Name && !x.Quarantine.IsZero() {
			others++
		}
	}
	dispensable := 2*(others+1) < len(v.Members) && peers.all > 0 && !holdsLastReplica(v, health, m.Name)
	read := p.read / cmp.Or(m.Weight, 1)
	slower := p.cause == string(admission.Disk) || !current.IsZero() || !m.TakesStreams() ||
		read*float64(peers.calm) <= slowerThan*peers.read || q.staysLong(p) && slowerThan*read <= peers.mostRead
	switch {
	case !current.IsZero() && 2*(others+1) >= len(v.Members), current.Isolated() && !dispensable:
		return state.Quarantine{}
	case !current.IsZero() && peers.all > 0 && 2*peers.overloaded >= peers.all:
		q.notBefore = now.Add(maxBackoffPeriods * q.period)
		return state.Quarantine{}
	case p.stays && now.Sub(p.behindAt) < q.period && !current.Isolated() && slower && dispensable && peers.haveRoom() && !now.Before(q.notBefore):
		return state.Quarantine{Cause: cmp.Or(p.cause, string(admission.CPU))}
	case current.IsZero():
		return current
	case !q.calm(now, p) || !isAlive(health, m.Name) || m.Phase != state.Active:
		p.step = admission.Deadline{}
		return current
	case current.Isolated():
		if now.Sub(p.since) < min(minBackoffPeriods*q.period<<min(2*p.relapses, 8), maxBackoffPeriods*q.period) {
			return current
		}
	case !p.step.Set():
		p.step = admission.NewDeadline(now, stepPeriods*q.period)
		return current
	case !p.step.Expired(now, len(v.Jobs)+len(v.Handovers()) > 0): // the step's load has not arrived yet
		return current
	case q.holds(now, p):
		return current
	}
	return current.Next()
}

// holds reports whether a returning member gets no further streams, because they would put it behind and mark
// responses. A card that is nearly full shows a queue only now and then.
func (q *quarantine) holds(now time.Time, p *memberPace) bool {
	return p != nil && !p.current.IsZero() && p.queuedAt.After(p.since) &&
		now.Sub(p.queuedAt) < minBackoffPeriods*q.period && now.Sub(p.isolatedAt) < maxBackoffPeriods*q.period
}

// holdsLastReplica reports whether a member serves a partition that no other live member outside quarantine can.
func holdsLastReplica(v *state.View, health map[string]plan.Health, name string) bool {
	others := map[string]bool{}
	for _, m := range v.Members {
		others[m.Name] = m.Name != name && isAlive(health, m.Name) && !m.Quarantine.Isolated()
	}
	for p := range uint32(len(v.Owners)) {
		if isAlive(health, name) && v.Ready(p, name) && v.ReadyReplicas(p, func(name string) bool { return others[name] }) == 0 {
			return true
		}
	}
	return false
}

// evacuated returns the live members whose streams must not wait for them.
func (q *quarantine) evacuated(v *state.View, health map[string]plan.Health) map[string]bool {
	out := map[string]bool{}
	for _, m := range v.Members {
		if p := q.members[m.Name]; p != nil && isAlive(health, m.Name) && !m.TakesStreams() && (m.Quarantine.Isolated() || p.stays) {
			out[m.Name] = true
		}
	}
	return out
}
