package roster

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Rounds is the number of health checks in Config.Period.
const Rounds = 5

// The times of all rules, in units of Config.Period.
const (
	// trialPeriods is how long a member is tried on a rung, on its way up or down.
	trialPeriods = 2
	// catchUpPeriods is how long a member may need for a backlog, as after it has taken over streams.
	catchUpPeriods = 4
	// The first backoff is minBackoffPeriods. It grows fourfold with each relapse, up to maxBackoffPeriods.
	minBackoffPeriods = 12
	maxBackoffPeriods = 72
)

// maxDelay bounds Rights.Delays under a long Period, in which a member may get no second chance to report.
const maxDelay = 20 * time.Second

// Config has this node's name, and the times of control.Config. Period is its StuckAfter.
type Config struct {
	Self       string
	Period     time.Duration
	Grace      time.Duration
	StartGrace time.Duration
}

// Roster has the records of all members. Its methods take the time and the view from the latest call of Follow.
type Roster struct {
	cfg     Config
	start   time.Time
	now     time.Time
	view    *state.View
	records []*record // in the order of view.Members

	leads          bool
	clock          time.Time // advances by one round in each Observe, however late that is called
	isolatedRounds int       // consecutive rounds in which most members did not respond
	lastChange     time.Time // see NoteChange

	// This node's own state; see ShouldNotLead.
	keptUpAt time.Time // when this node last kept up
	behindAt time.Time // when it was last behind
	resigned bool
}

// record is all that a node knows about a member.
type record struct {
	state.Member
	gossip      Sighting
	seenAlive   bool
	absentSince time.Time // when it was first seen dead or stuck; zero while it is neither

	// These describe one process.
	ladder
	checks   checks
	workload workload
}

// Sighting is what gossip says about a member.
type Sighting struct {
	Alive bool
	Boot  uint64
}

// New returns an empty Roster.
func New(cfg Config, now time.Time) *Roster {
	return &Roster{cfg: cfg, start: now, now: now, clock: now, keptUpAt: now}
}

// Follow updates the records from a view and from gossip.
func (r *Roster) Follow(now time.Time, v *state.View, gossip func(state.Member) Sighting) {
	records := make([]*record, len(v.Members))
	for i, m := range v.Members {
		member := r.find(m.Name)
		if member == nil || member.Boot != m.Boot { // Decide may run before the planner reports the new shares
			r.NoteChange(now)
		}
		if member == nil {
			member = &record{ladder: newLadder()}
			for _, other := range r.records {
				other.workload.abandonedAt = time.Time{} // there may be headroom now
			}
		} else if member.Boot != m.Boot { // it has restarted
			member.ladder = newLadder()
			member.checks = checks{}
			member.workload = workload{}
		}
		member.moveTo(now, positionOf(m), r.cfg.Period)
		member.Member = m
		member.noteSighting(now, gossip(m))
		records[i] = member
	}
	r.now = now
	r.view = v
	r.records = records
}

func (member *record) noteSighting(now time.Time, seen Sighting) {
	member.gossip = seen
	if seen.Alive {
		member.seenAlive = true
	}
	switch {
	case seen.Alive && member.Stuck == "":
		member.absentSince = time.Time{}
	case member.absentSince.IsZero():
		member.absentSince = now
	}
}

// departs reports whether the member is Draining or Leaving.
func (member *record) departs() bool { return departure(member.Member) != 0 }

// find returns a member's record, or nil.
func (r *Roster) find(name string) *record {
	i, found := slices.BinarySearchFunc(r.records, name, func(member *record, name string) int {
		return cmp.Compare(member.Name, name)
	})
	if !found {
		return nil
	}
	return r.records[i]
}

// SetLeading says whether this node is the leader. The health checks of an earlier term do not count.
func (r *Roster) SetLeading(leads bool) {
	if leads == r.leads {
		return
	}
	r.leads = leads
	r.isolatedRounds = 0
	r.lastChange = r.now
	for _, member := range r.records {
		member.checks = checks{unreported: leads}
		member.workload.resetTolerance()
		member.workload.bytes = nil
		member.workload.hasBaseline = false
		member.workload.streams = 0
	}
}

// NoteChange records when streams last moved or the shares changed. Members get time to show the effect.
func (r *Roster) NoteChange(at time.Time) {
	if at.After(r.lastChange) {
		r.lastChange = at
	}
}

// Hold gives a member no streams for balance until the given time.
func (r *Roster) Hold(name string, until time.Time) {
	if member := r.find(name); member != nil {
		member.workload.heldUntil = until
	}
}

// within reports whether t is less than the given number of periods ago.
func (r *Roster) within(periods int, t time.Time) bool {
	return t.After(r.now.Add(-time.Duration(periods) * r.cfg.Period))
}

// states returns all states that a member is in.
func (r *Roster) states(member *record) States {
	s := member.position.state()
	if member.sidelined() {
		s = Sidelined
	}
	if r.within(1, member.workload.behindAt) {
		s |= when(member.workload.waiting > 0, Backlogged)
		s |= when(member.workload.staysBehind, Slow)
	}
	s |= when(member.checks.unreported, Unreported)
	s |= when(r.hasQueuedWork(member) || r.now.Before(member.workload.heldUntil), Held)
	return s | departure(member.Member) | r.absence(member)
}

// absence returns which of Stuck, Dead and Gone apply to a member.
func (r *Roster) absence(member *record) States {
	if member.absentSince.IsZero() {
		return 0
	}
	if !member.seenAlive && r.now.Sub(r.start) < r.cfg.StartGrace { // gossip may yet discover it
		return 0
	}
	s := when(member.Stuck != "", Stuck)
	s |= when(!member.gossip.Alive, Dead)
	s |= when(r.now.Sub(member.absentSince) >= r.cfg.Grace, Gone)
	return s
}

func (r *Roster) isPresent(member *record) bool { return r.absence(member) == 0 }

// hasQueuedWork reports whether work has waited on a member's present rung. A network link that is nearly full shows a queue only
// now and then.
func (r *Roster) hasQueuedWork(member *record) bool {
	if member.rung == top || !member.workload.queuedAt.After(member.since) {
		return false
	}
	return r.within(minBackoffPeriods, member.workload.queuedAt) && r.within(maxBackoffPeriods, member.descendedAt)
}

// Rights returns the rights of all members, by name.
func (r *Roster) Rights() map[string]Rights {
	out := make(map[string]Rights, len(r.records))
	for _, member := range r.records {
		rights := rightsOf(r.states(member), member.rung)
		if r.sinceProgress(member) >= min(catchUpPeriods*r.cfg.Period, maxDelay) {
			rights.Delays = false
		}
		if rights.Alive() && !rights.States.Any(Quarantined|Sidelined) {
			rights.Unready = r.unready(member)
			rights.Unresponsive = member.unresponsive()
		}
		rights.LacksBandwidth = member.bandwidth == insufficient
		out[member.Name] = rights
	}
	return out
}

// sinceProgress returns the time since a member's backlog shrank, or since a change that may shrink it.
func (r *Roster) sinceProgress(member *record) time.Duration {
	return min(r.now.Sub(member.workload.progressedAt), r.now.Sub(r.lastChange))
}

// AbsentSince returns when a member was first seen dead or stuck, or the zero time if it is neither.
func (r *Roster) AbsentSince(name string) time.Time {
	if member := r.find(name); member != nil {
		return member.absentSince
	}
	return time.Time{}
}

// ShouldNotLead reports whether this node should leave the leadership to others, given its own report. A leader that is
// behind for two rounds delays every repair, and cannot check the other members.
func (r *Roster) ShouldNotLead(own Report) bool {
	if own.behind(false, false) {
		r.behindAt = r.now
	} else {
		r.keptUpAt = r.now
	}
	self := r.find(r.cfg.Self)
	if self == nil {
		return false
	}
	// A node with a last replica cannot be quarantined. It is usually being rescued, and then the quorum needs it: a
	// leader elsewhere would have to push every command through its saturated network link.
	tooSlow := r.StaysBehind() && !r.hasLastReplica(self, absent)
	unfit := self.inQuarantine() || tooSlow
	recovered := self.rung == top && !r.within(catchUpPeriods, r.behindAt)
	if r.leads || recovered {
		r.resigned = unfit
	}
	return unfit
}

// Resigned reports whether this node gave up the leadership, and has yet to recover. A leader that is only behind does
// not choose it, because full members would pass the leadership back and forth.
func (r *Roster) Resigned() bool { return r.resigned }

// StaysBehind reports whether this node's own reports to ShouldNotLead have been behind for two rounds.
func (r *Roster) StaysBehind() bool { return r.now.Sub(r.keptUpAt) >= 2*r.round() }

func (r *Roster) round() time.Duration { return r.cfg.Period / Rounds }
