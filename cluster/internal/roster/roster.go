package roster

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Rounds is the number of health checks in Config.Period.
const Rounds = 5

// The times of all rules, in units of Config.Period.
const (
	// stepPeriods is how long a member is tried on a rung, on its way up or down.
	stepPeriods = 2
	// catchUpPeriods is how long a member may need for a backlog, as after it has taken over streams.
	catchUpPeriods = 4
	// The first backoff is minBackoffPeriods. It grows fourfold with each relapse, up to maxBackoffPeriods.
	minBackoffPeriods, maxBackoffPeriods = 12, 72
)

// maxDelay bounds Rights.Delays under a long Period, in which a member may get no second chance to report.
const maxDelay = 20 * time.Second

// Config has this node's name, and the times of control.Config. Period is its StuckAfter.
type Config struct {
	Self                      string
	Period, Grace, StartGrace time.Duration
}

// Roster has the records of all members. Its methods take the time and the view from the latest call of Follow.
type Roster struct {
	cfg        Config
	start, now time.Time
	view       *state.View
	records    []*record // in the order of view.Members

	leads    bool
	clock    time.Time // advances by one round in each Observe, however late that is called
	isolated int       // consecutive rounds in which most members did not respond
	stirred  time.Time // see Stir

	// See Reluctant.
	keptUp, behindAt time.Time
	resigned         bool
}

// record is all that a node knows about a member.
type record struct {
	state.Member
	gossip      Sighting
	seenAlive   bool
	absentSince time.Time // when it was first seen dead or stuck; zero while it is neither

	// These describe one process.
	ladder
	checks checks
	pace   pace
}

// Sighting is what gossip says about a member.
type Sighting struct {
	Alive bool
	Boot  uint64
}

// New returns an empty Roster.
func New(cfg Config, now time.Time) *Roster {
	return &Roster{cfg: cfg, start: now, now: now, clock: now, keptUp: now}
}

// Follow updates the records from a view and from gossip.
func (r *Roster) Follow(now time.Time, v *state.View, gossip func(state.Member) Sighting) {
	records := make([]*record, len(v.Members))
	for i, m := range v.Members {
		p := r.find(m.Name)
		if p == nil {
			p = &record{ladder: ladder{place: place{rung: top}}}
			for _, other := range r.records {
				other.pace.refused = time.Time{} // there may be room now
			}
		} else if p.Boot != m.Boot {
			p.ladder, p.checks, p.pace = ladder{place: place{rung: top}}, checks{}, pace{}
		}
		if v.Supports(state.Protocol11) || m.Quarantine != p.Quarantine { // see move
			p.moveTo(now, placeOf(m), r.cfg.Period)
		}
		p.Member, p.gossip, records[i] = m, gossip(m), p
		p.seenAlive = p.seenAlive || p.gossip.Alive
		p.absentSince = cmp.Or(p.absentSince, now)
		if p.gossip.Alive && m.Stuck == "" {
			p.absentSince = time.Time{}
		}
	}
	r.now, r.view, r.records = now, v, records
}

func (r *Roster) find(name string) *record {
	if i, ok := slices.BinarySearchFunc(r.records, name, func(p *record, name string) int { return cmp.Compare(p.Name, name) }); ok {
		return r.records[i]
	}
	return nil
}

// SetLeading says whether this node is the leader. The health checks of an earlier term do not count.
func (r *Roster) SetLeading(leads bool) {
	if leads == r.leads {
		return
	}
	r.leads, r.isolated, r.stirred = leads, 0, r.now
	for _, p := range r.records {
		p.checks, p.pace.tolerated, p.pace.stays = checks{unheard: leads}, admission.Deadline{}, false
	}
}

// Stir records when streams last moved or the shares changed. Members get time to show the effect.
func (r *Roster) Stir(at time.Time) {
	if at.After(r.stirred) {
		r.stirred = at
	}
}

// Hold gives a member no streams for balance until the given time.
func (r *Roster) Hold(name string, until time.Time) {
	if p := r.find(name); p != nil {
		p.pace.heldUntil = until
	}
}

// within reports whether t is less than the given number of periods ago.
func (r *Roster) within(periods int, t time.Time) bool {
	return t.After(r.now.Add(-time.Duration(periods) * r.cfg.Period))
}

func (r *Roster) states(p *record) States {
	s := p.place.state()
	if p.rung == replicasOnly && p.fell {
		s = Sidelined
	}
	if r.within(1, p.pace.behindAt) {
		s |= when(p.pace.waiting > 0, Backlogged) | when(p.pace.stays, Slow)
	}
	held := r.queues(p) || r.now.Before(p.pace.heldUntil)
	return s | departure(p.Member) | r.absence(p) | when(p.checks.unheard, Unheard) | when(held, Held)
}

func (r *Roster) absence(p *record) States {
	if p.absentSince.IsZero() || !p.seenAlive && r.now.Sub(r.start) < r.cfg.StartGrace { // gossip may yet discover it
		return 0
	}
	return when(p.Stuck != "", Stuck) | when(!p.gossip.Alive, Dead) | when(r.now.Sub(p.absentSince) >= r.cfg.Grace, Gone)
}

// queues reports whether work has waited on a member's present rung. A card that is nearly full shows a queue only
// now and then.
func (r *Roster) queues(p *record) bool {
	if p.rung == top || !p.pace.queuedAt.After(p.since) {
		return false
	}
	return r.within(minBackoffPeriods, p.pace.queuedAt) && r.within(maxBackoffPeriods, p.fellAt)
}

// Rights returns the rights of all members, by name.
func (r *Roster) Rights() map[string]Rights {
	out := make(map[string]Rights, len(r.records))
	for _, p := range r.records {
		rights := rightsOf(r.states(p), p.rung)
		rights.Delays = rights.Delays && r.sinceProgress(p) < min(catchUpPeriods*r.cfg.Period, maxDelay)
		if rights.Alive() && !rights.States.Any(Quarantined|Sidelined) {
			rights.Unready = r.unready(p)
			rights.Unresponsive = p.unresponsive()
		}
		out[p.Name] = rights
	}
	return out
}

// sinceProgress returns the time since a member's backlog shrank, or since a change that may shrink it.
func (r *Roster) sinceProgress(p *record) time.Duration {
	return min(r.now.Sub(p.pace.progressed), r.now.Sub(r.stirred))
}

// AbsentSince returns when a member was first seen dead or stuck, or the zero time if it is neither.
func (r *Roster) AbsentSince(name string) time.Time {
	if p := r.find(name); p != nil {
		return p.absentSince
	}
	return time.Time{}
}

// Reluctant reports whether this node should leave the leadership to others, given its own report. A leader that is
// behind for two rounds delays every repair, and cannot check the other members.
func (r *Roster) Reluctant(own Report) bool {
	if own.behind(false, false) {
		r.behindAt = r.now
	} else {
		r.keptUp = r.now
	}
	self := r.find(r.cfg.Self)
	if self == nil {
		return false
	}
	// A node with a last replica cannot be quarantined. It is usually being rescued, and then the quorum needs it: a
	// leader elsewhere would have to push every command through its full card.
	unfit := self.cause != "" || r.StaysBehind() && !r.hasLastReplica(self, absent)
	if recovered := self.rung == top && !r.within(catchUpPeriods, r.behindAt); r.leads || recovered {
		r.resigned = unfit
	}
	return unfit
}

// Resigned reports whether this node gave up the leadership, and has yet to recover. A leader that is only behind does
// not choose it, because full members would pass the leadership back and forth.
func (r *Roster) Resigned() bool { return r.resigned }

// StaysBehind reports whether this node's own reports to Reluctant have been behind for two rounds.
func (r *Roster) StaysBehind() bool { return r.now.Sub(r.keptUp) >= 2*r.round() }

func (r *Roster) round() time.Duration { return r.cfg.Period / Rounds }
