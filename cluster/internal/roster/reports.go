package roster

import (
	"maps"
	"time"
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
	Name          string
	Boot          uint64
	Outcome       Outcome
	UnderPressure bool // it still sends, and it or the leader is under pressure

	Fault      string // why it fails the check, whatever it has applied
	OwnFault   bool   // it names a cause that pressure does not explain
	Applied    uint64 // its Raft index
	LowSpace   bool
	Joining    bool // it does not know yet that it is a member
	Leaderless bool
	Unreached  []string // the members to which it has no link

	Cause       string // why it is behind
	Paused      bool   // it has paused streams
	Queued      bool   // see admission.Pressure
	Throttled   bool   // see admission.Pressure
	Waiting     int    // streams with a backlog
	Utilization float64
	Bytes       map[uint64]uint64 // the bytes of live events that it has read, by source
	Replayed    uint64            // the bytes that it has replayed for new streams and failovers
	Loading     bool              // it loads the dumps of warm workers, which Bytes omits
}

// behind is the only definition of that word: the member says so, or its own pressure keeps it from responding.
// It then stays behind until it responds, because a member with very little CPU cannot even announce its pressure.
func (report *Report) behind(leaderUnderPressure, wasBehind bool) bool {
	if report.Outcome == Responded {
		return report.Cause != "" || report.Paused
	}
	return wasBehind || report.UnderPressure && !leaderUnderPressure
}

// problem returns why the member fails the health check, or "".
func (report *Report) problem(requiredIndex uint64) string {
	switch {
	case report.Fault != "" || report.Applied >= requiredIndex:
		return report.Fault
	case report.LowSpace:
		return "it does not apply the Raft log: its disk is full"
	}
	return "it does not apply the Raft log"
}

// Round is one poll of the members that are alive in gossip.
type Round struct {
	Began         time.Time
	Commit        uint64 // the leader's commit index at that time
	UnderPressure bool   // the leader is under pressure
	Brief         bool   // the reports may omit idle sources
	Reports       []Report
}

// Observe records a round.
func (r *Roster) Observe(round Round) {
	r.clock = r.clock.Add(r.round())
	reports := make(map[*record]*Report, len(round.Reports))
	silent := 0
	for i, report := range round.Reports {
		if member := r.find(report.Name); member != nil && member.Boot == report.Boot {
			reports[member] = &round.Reports[i]
		}
		if report.Outcome == Silent {
			silent++
		}
	}
	if 2*silent <= len(round.Reports) {
		r.isolatedRounds = 0
	} else {
		r.isolatedRounds++
	}

	resyncTargets := map[string]uint64{}
	for _, j := range r.view.Jobs {
		maps.Copy(resyncTargets, j.Boots)
	}
	for _, member := range r.records {
		member.workload.read /= 2
		member.workload.replayed /= 2
		report := reports[member]
		if report == nil { // it was not polled
			member.checks = checks{unreported: member.checks.unreported && r.isPresent(member)}
			continue
		}
		if r.isolatedRounds == 0 { // otherwise the fault is probably the leader's
			r.check(&member.checks, report, &round)
		}
		r.measure(member, report, &round, resyncTargets[member.Name] != 0)
	}
	for _, member := range r.records {
		r.advanceTrial(member)
	}
}
