package roster

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// checks says whether a process takes part in the cluster. Gossip, Raft and the links use separate ports, so a member
// with a blocked port or a full disk is alive in gossip, yet blocks everything that waits for it.
type checks struct {
	unreported    bool               // see Unreported
	requiredIndex uint64             // index that it must have applied: the commit index of the last round that it passed
	failing       admission.Deadline // runs while it fails every round
	failed        string             // the reason, once that deadline has expired
	passed        int                // the latest consecutive successful rounds
	leaderless    int                // consecutive rounds in which it reported no leader
	responds      bool               // as a member, in the latest round
	unreached     []string           // see Report.Unreached
}

// check updates a member's health checks from its report.
func (r *Roster) check(c *checks, report *Report, round *Round) {
	if report.Outcome != Busy {
		c.responds = report.Outcome == Responded && !report.Joining
		c.unreached = report.Unreached
		if report.Leaderless {
			c.leaderless++
		} else {
			c.leaderless = 0
		}
	}
	if c.requiredIndex == 0 {
		c.requiredIndex = round.Commit
	}
	c.failed = ""

	problem := report.problem(c.requiredIndex)
	if problem == "" {
		c.requiredIndex = round.Commit
		c.failing = admission.Deadline{}
		c.passed++
		return
	}
	if !c.failing.Set() {
		timeout := Rounds * r.round()
		if report.Joining { // a Raft connection attempt that began while its machine was down takes ten seconds to fail
			timeout *= catchUpPeriods
		}
		roundBegan := r.clock.Add(-r.round())
		c.failing = admission.NewDeadline(roundBegan, timeout)
		c.passed = 0
	}
	pressure := round.UnderPressure || report.UnderPressure || report.Outcome == Busy
	expired := c.failing.Expired(r.clock, pressure && !report.OwnFault)
	if expired {
		c.failed = problem
	}
}

// unready returns to how many live members a member has no link. A process that has not responded counts more, and
// one that still loads its snapshot most: gossip shows it alive before the log knows it.
func (r *Roster) unready(member *record) (n int) {
	switch {
	case member.restarted():
		return len(r.records) + 1
	case !member.checks.responds:
		return len(r.records)
	}
	for _, name := range member.checks.unreached {
		if other := r.find(name); other != nil && r.isPresent(other) {
			n++
		}
	}
	return n
}

// restarted reports whether gossip shows a newer process than the log.
func (member *record) restarted() bool {
	return member.gossip.Alive && member.gossip.Boot != member.Boot
}

// unresponsive implements Rights.Unresponsive. A process that is starting lists itself as unreached.
func (member *record) unresponsive() bool {
	return member.restarted() || !member.checks.responds || slices.Contains(member.checks.unreached, member.Name)
}

// Isolated reports whether most members have not responded for a period.
func (r *Roster) Isolated() bool { return r.isolatedRounds >= Rounds }

// Leaderless returns the members that have reported no leader for longer than an election takes.
func (r *Roster) Leaderless() (names []string) {
	for _, member := range r.records {
		if member.checks.leaderless >= 2 {
			names = append(names, member.Name)
		}
	}
	return names
}
