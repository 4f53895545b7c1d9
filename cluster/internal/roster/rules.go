package roster

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Change is the outcome of a rule.
type Change struct {
	Rule    string
	Command state.Command
}

// effect is what a rule does to a member.
type effect uint8

const (
	markStuck effect = iota
	clearStuck
	toTop
	toTopAndExempt // and no further quarantine for maxBackoffPeriods
	toBottom
	toReplicasOnly
	rungDown
	rungUp
)

const anyState = ^States(0)

// rules has every transition that the leader decides. The first rule that applies to any member is taken, for the
// worst such member.
var rules = [...]struct {
	name    string
	from    States
	applies func(*decision, *record) bool
	effect  effect
}{
	{"fail", anyState, (*decision).fails, markStuck},
	{"pass", Stuck, (*decision).passes, clearStuck},
	{"recall", anyQuarantine, (*decision).isNeeded, toTop},
	{"quarantine", Slow | Sidelined, (*decision).mayLoseAll, toBottom},
	{"sideline", Slow, (*decision).mayLoseStreams, toReplicasOnly},
	{"abandon", anyQuarantine, (*decision).overloadsOthers, toTopAndExempt},
	{"reduce", Backlogged, (*decision).stagnates, rungDown},
	{"climb", Reduced | anyQuarantine, (*decision).hasRecovered, rungUp},
}

// decision is the working state of one call of Decide.
type decision struct {
	*Roster
	worstFirst []*record
	fits       func(member string) bool
}

// Decide applies at most one rule, because each alters the conditions of the next. The caller must commit the changes in
// order and call Follow. fits reports whether the others have the memory for a member's streams.
func (r *Roster) Decide(fits func(member string) bool) []Change {
	d := &decision{Roster: r, worstFirst: slices.Clone(r.records), fits: fits}
	slices.SortStableFunc(d.worstFirst, func(a, b *record) int { return cmp.Compare(a.speed(), b.speed()) })
	states := make([]States, len(d.worstFirst))
	for i, member := range d.worstFirst {
		states[i] = r.states(member)
	}
	for _, rule := range rules {
		for i, member := range d.worstFirst {
			if states[i].Any(rule.from) && rule.applies(d, member) {
				return d.apply(rule.name, rule.effect, member)
			}
		}
	}
	return nil
}

func (d *decision) apply(rule string, e effect, member *record) []Change {
	switch e {
	case markStuck, clearStuck:
		stuck := &state.Stuck{Member: member.Name, Boot: member.Boot, Why: member.checks.failed}
		return []Change{{rule, state.Command{Stuck: stuck}}}
	case toBottom:
		return d.quarantine(rule, member, bottom)
	case toReplicasOnly:
		return d.quarantine(rule, member, replicasOnly)
	case rungDown:
		return d.move(rule, member, position{member.rung - 1, member.cause})
	case rungUp:
		return d.move(rule, member, position{member.rung + 1, member.cause})
	case toTopAndExempt:
		member.workload.abandonedAt = d.now
	}
	return d.move(rule, member, position{rung: top})
}

// quarantine moves a member into quarantine, after the member whose place it takes has left.
func (d *decision) quarantine(rule string, member *record, at rung) (out []Change) {
	if displaced, _ := d.placeFor(member); displaced != nil {
		out = d.move("yield", displaced, position{rung: top})
	}
	if member.rung >= quarter {
		member.workload.bestRead = member.speed()
		member.workload.knowsBestRead = true
	}
	cause := cmp.Or(member.workload.cause, member.cause, string(admission.CPU))
	return append(out, d.move(rule, member, position{at, cause})...)
}

func (d *decision) move(rule string, member *record, to position) []Change {
	return []Change{{rule, to.command(member.Member)}}
}

func (d *decision) fails(member *record) bool {
	return member.Stuck == "" && member.checks.failed != "" && d.isolatedRounds == 0
}

func (d *decision) passes(member *record) bool { return member.checks.passed >= Rounds }

// isNeeded reports whether the cluster cannot do without a member in quarantine.
func (d *decision) isNeeded(member *record) bool {
	if !d.isMinority(d.countInQuarantine()) {
		return true
	}
	if member.rung < quarter && d.peersOf(member).all == 0 { // no member takes streams
		return true
	}
	return member.rung == bottom && d.hasLastReplica(member, absent|Quarantined)
}

// mayLoseAll reports whether a member should give up its replicas as well as its streams.
func (d *decision) mayLoseAll(member *record) bool {
	if member.rung == bottom || d.hasLastReplica(member, absent|Quarantined) {
		return false
	}
	return d.states(member).Any(Sidelined) || d.deservesQuarantine(member)
}

// mayLoseStreams applies if the other replica is on a quarantined member. A member that has the only one is being
// rescued, and failovers would have to read from it.
func (d *decision) mayLoseStreams(member *record) bool {
	return member.rung >= quarter && !d.hasLastReplica(member, absent) && d.deservesQuarantine(member)
}

// overloadsOthers reports whether at least half of the peers cannot carry a member's work.
func (d *decision) overloadsOthers(member *record) bool {
	peers := d.peersOf(member)
	return peers.all > 0 && 2*peers.overloaded >= peers.all
}

// stagnates reports whether a member's backlog does not shrink, while another member could take some of its streams.
func (d *decision) stagnates(member *record) bool {
	if member.rung <= quarter || !d.takesStreams(member) {
		return false
	}
	loadChanged := d.within(trialPeriods, member.since) || d.resyncedLately(member)
	if loadChanged || d.sinceProgress(member) < trialPeriods*d.cfg.Period {
		return false
	}
	// A backlog that is being replayed shrinks long before its stream stops waiting. Another failover would
	// discard the live batches that have arrived meanwhile.
	if member.workload.replaying && d.peersOf(member).readFarLessThan(member) {
		return false
	}
	return slices.ContainsFunc(d.records, func(other *record) bool {
		return d.takesStreams(other) && !d.within(trialPeriods, other.workload.behindAt)
	})
}

// hasRecovered reports whether a member may climb, and has passed the trial or test of its rung.
func (d *decision) hasRecovered(member *record) bool {
	switch {
	case !d.mayClimb(member):
		return false
	case member.rung == bottom: // the test also measures the leader's network, so it may never pass
		return !member.awaitsBandwidth() || !d.within(maxBackoffPeriods, member.since)
	}
	return member.passedTrial && !d.hasQueuedWork(member)
}

// mayClimb reports whether an active member keeps up, and its backoff has ended.
func (r *Roster) mayClimb(member *record) bool {
	if !r.keepsUp(member) || member.Phase != state.Active {
		return false
	}
	return !member.descended || !r.within(member.backoff(), member.since)
}
