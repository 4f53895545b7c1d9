package roster

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// Outcome is how a health check's RPC ended.
type Outcome uint8

// The values of Outcome.
const (
	Responded Outcome = iota
	Busy              // overload explains the missing response
	Silent
)

// Report is one member's result in a round of health checks.
type Report struct {
	Name    string
	Boot    uint64
	Outcome Outcome
	Pressed bool // it still sends, and it or the leader is under pressure

	Fault      string // why it fails the check, whatever it has applied
	OwnFault   bool   // it names a cause that pressure does not explain
	Applied    uint64 // its Raft index
	LowSpace   bool
	Joining    bool // it does not know yet that it is a member
	Leaderless bool
	Unreached  []string // the members to which it has no link

	Cause       string // why it is behind
	Paused      bool   // it has paused streams; release 0.5 says only that
	Queued      bool   // see admission.Pressure
	Waiting     int    // streams with a backlog
	Utilization float64
	Bytes       map[uint64]uint64 // the event bytes that it has read, by source
	Loading     bool              // it loads the dumps of warm workers, which Bytes omits
}

// behind is the only definition of that word: the member says so, or its own pressure keeps it from responding.
// It then stays behind until it responds, because a member with very little CPU cannot even announce its pressure.
func (a *Report) behind(leaderPressed, wasBehind bool) bool {
	if a.Outcome == Responded {
		return a.Cause != "" || a.Paused
	}
	return wasBehind || a.Pressed && !leaderPressed
}

// problem returns why the member fails the health check, or "".
func (a *Report) problem(goal uint64) string {
	switch {
	case a.Fault != "" || a.Applied >= goal:
		return a.Fault
	case a.LowSpace:
		return "it does not apply the Raft log: its disk is full"
	}
	return "it does not apply the Raft log"
}

// Round is one poll of the members that are alive in gossip.
type Round struct {
	Began   time.Time
	Commit  uint64 // the leader's commit index at that time
	Pressed bool   // the leader is under pressure
	Brief   bool   // the reports may omit idle sources
	Reports []Report
}

// checks says whether a process takes part in the cluster. Gossip, Raft and the links use separate ports, so a member
// with a blocked port or a full disk is alive in gossip, yet blocks everything that waits for it.
type checks struct {
	unheard    bool
	goal       uint64             // index that it must have applied: the commit index of the last round that it passed
	failing    admission.Deadline // runs while it fails every round
	failed     string             // the reason, once that deadline has expired
	passed     int                // the latest consecutive successful rounds
	leaderless int                // consecutive rounds in which it reported no leader
	responds   bool               // as a member, in the latest round
	unreached  []string
}

// pace says whether a process keeps up with its work.
type pace struct {
	reported    time.Time // when it last responded
	utilization float64
	queuedAt    time.Time
	bytes       map[uint64]uint64
	read        float64 // event bytes per weight; each round halves those of the earlier ones

	behindAt, behindSince time.Time          // the last and first report of its latest time behind
	tolerated             admission.Deadline // runs during that time
	stays                 bool               // that deadline has expired
	cause                 string

	waiting, peak, low int       // streams with a backlog: now, the most since it fell behind, and the fewest since then
	progressed         time.Time // when it fell behind, or low last fell
	resyncedAt         time.Time // when resyncs last added to the load

	proven    float64   // the most that it has read from the start of its quarantine on
	measured  bool      // this node began that quarantine, so it knows proven
	refused   time.Time // when its quarantine ended because the others had no room
	heldUntil time.Time
	loading   bool // Report.Loading of its latest response
}

// Observe records a round.
func (r *Roster) Observe(round Round) {
	r.clock = r.clock.Add(r.round())
	reports, silent := make(map[*record]*Report, len(round.Reports)), 0
	for i, a := range round.Reports {
		if p := r.find(a.Name); p != nil && p.Boot == a.Boot {
			reports[p] = &round.Reports[i]
		}
		if a.Outcome == Silent {
			silent++
		}
	}
	r.isolated++
	if 2*silent <= len(round.Reports) {
		r.isolated = 0
	}
	targets := map[string]uint64{}
	for _, j := range r.view.Jobs {
		maps.Copy(targets, j.Boots)
	}
	for _, p := range r.records {
		p.pace.read /= 2
		a := reports[p]
		if a == nil {
			p.checks = checks{unheard: p.checks.unheard && r.absence(p) == 0}
			continue
		}
		if r.isolated == 0 { // otherwise the fault is probably the leader's
			r.check(&p.checks, a, &round)
		}
		r.measure(p, a, &round, targets[p.Name] != 0)
	}
	for _, p := range r.records {
		r.credit(p)
	}
}

func (r *Roster) check(c *checks, a *Report, round *Round) {
	if a.Outcome != Busy {
		c.responds, c.unreached = a.Outcome == Responded && !a.Joining, a.Unreached
		c.leaderless++
		if !a.Leaderless {
			c.leaderless = 0
		}
	}
	c.goal, c.failed = cmp.Or(c.goal, round.Commit), ""
	why := a.problem(c.goal)
	switch began := r.clock.Add(-r.round()); {
	case why == "":
		c.goal, c.failing, c.passed = round.Commit, admission.Deadline{}, c.passed+1
	case c.failing.Set():
	case a.Joining: // a Raft connection attempt that began while its machine was down takes ten seconds to fail
		c.failing, c.passed = admission.NewDeadline(began, catchUpPeriods*Rounds*r.round()), 0
	default:
		c.failing, c.passed = admission.NewDeadline(began, Rounds*r.round()), 0
	}
	pressure := round.Pressed || a.Pressed || a.Outcome == Busy
	if c.failing.Expired(r.clock, pressure && !a.OwnFault) {
		c.failed = why
	}
}

// measure updates a member's pace. target is set if a resync is sent to it.
func (r *Roster) measure(p *record, a *Report, round *Round, target bool) {
	now, pace := round.Began, &p.pace
	if len(r.view.Jobs) > 0 {
		pace.resyncedAt = now
	}
	if a.Outcome == Responded {
		p.checks.unheard = false
		pace.noteResponse(now, a, cmp.Or(p.Weight, 1), round.Brief)
	}
	sinceBehind := now.Sub(pace.behindAt)
	if !a.behind(round.Pressed, pace.lastSeenBehind() && sinceBehind <= catchUpPeriods*r.cfg.Period) {
		if a.Outcome == Responded && sinceBehind > r.round()*3/2 { // one good round is no recovery
			pace.tolerated, pace.stays = admission.Deadline{}, false
		}
		return
	}
	if !pace.tolerated.Set() || sinceBehind > catchUpPeriods*r.cfg.Period {
		wait := r.cfg.Period - r.round() // each report stands for a round
		if p.cause != "" && p.rung >= quarter {
			wait = 0
		}
		pace.tolerated, pace.behindSince = admission.NewDeadline(now, wait), now
	}
	if pace.loading && cmp.Or(a.Cause, pace.cause) != string(admission.Disk) { // its streams would begin their dumps again elsewhere
		pace.tolerated.Renew(now, r.cfg.Period)
	}
	pace.noteBacklog(now, sinceBehind >= stepPeriods*r.cfg.Period)
	pace.behindAt, pace.cause = now, cmp.Or(a.Cause, pace.cause)
	// A resync is a passing load, and so are the handovers of a member that departs with current streams.
	handsOver := departure(p.Member) != 0 && a.Outcome == Responded && a.Waiting == 0 && a.Cause == string(admission.CPU)
	pace.stays = pace.tolerated.Expired(now, handsOver || target && len(pace.bytes) == 0)
}

func (p *pace) lastSeenBehind() bool { return p.tolerated.Set() && !p.reported.After(p.behindAt) }

func (p *pace) noteResponse(now time.Time, a *Report, weight float64, brief bool) {
	var read uint64
	for source, total := range a.Bytes {
		if before, known := p.bytes[source]; known && total >= before {
			read += total - before
		}
	}
	p.read += float64(read) / weight
	if brief && p.bytes != nil {
		maps.Copy(p.bytes, a.Bytes)
	} else {
		p.bytes = a.Bytes
	}
	p.reported, p.utilization, p.waiting = now, a.Utilization, a.Waiting
	p.loading = a.Loading
	if a.Queued {
		p.queuedAt = now
	}
}

func (p *pace) noteBacklog(now time.Time, begins bool) {
	switch {
	case begins || p.peak == 0:
		p.peak, p.low, p.progressed = p.waiting, p.waiting, now
	case p.waiting > p.peak:
		p.peak, p.low = p.waiting, p.waiting
	case p.waiting < p.low:
		p.low, p.progressed = p.waiting, now
	}
}

// credit counts the time for which a member has kept up on its rung. Time in which its load is still on the way does
// not count.
func (r *Roster) credit(p *record) {
	if !r.calm(p) {
		p.step, p.stepped = admission.Deadline{}, false
		return
	}
	if !p.step.Set() {
		p.step = admission.NewDeadline(r.now, stepPeriods*r.cfg.Period)
	}
	p.stepped = p.step.Expired(r.now, len(r.view.Jobs)+len(r.view.Handovers()) > 0)
	p.unproven = p.unproven && !(p.stepped && p.rung == top)
	p.pace.proven = max(p.pace.proven, p.pace.read)
}

// calm reports whether a member has kept up for a whole period.
func (r *Roster) calm(p *record) bool {
	return r.absence(p) == 0 && r.within(1, p.pace.reported) && !r.within(1, p.pace.behindAt)
}

// unready returns to how many live members a member has no link. A process that has not responded counts more, and
// one that still loads its snapshot most: gossip shows it alive before the log knows it.
func (r *Roster) unready(p *record) (n int) {
	switch {
	case p.restarted():
		return len(r.records) + 1
	case !p.checks.responds:
		return len(r.records)
	}
	for _, name := range p.checks.unreached {
		if other := r.find(name); other != nil && r.absence(other) == 0 {
			n++
		}
	}
	return n
}

// restarted reports whether gossip shows a newer process than the log.
func (p *record) restarted() bool { return p.gossip.Alive && p.gossip.Boot != p.Boot }

// unresponsive implements Rights.Unresponsive. A process that is starting lists itself as unreached.
func (p *record) unresponsive() bool {
	return p.restarted() || !p.checks.responds || slices.Contains(p.checks.unreached, p.Name)
}

// Isolated reports whether most members have not responded for a period.
func (r *Roster) Isolated() bool { return r.isolated >= Rounds }

// KeptUp reports whether a member was not behind in its latest report.
func (r *Roster) KeptUp(name string) bool {
	p := r.find(name)
	return p != nil && p.pace.reported.After(p.pace.behindAt)
}

// Leaderless returns the members that have reported no leader for longer than an election takes.
func (r *Roster) Leaderless() (names []string) {
	for _, p := range r.records {
		if p.checks.leaderless >= 2 {
			names = append(names, p.Name)
		}
	}
	return names
}
