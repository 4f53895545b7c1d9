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

type effect uint8

const (
	markStuck effect = iota
	clearStuck
	toTop
	toTopForLong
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
	{"recall", confined, (*decision).isNeeded, toTop},
	{"quarantine", Slow | Sidelined, (*decision).mayLoseAll, toBottom},
	{"sideline", Slow, (*decision).mayLoseStreams, toReplicasOnly},
	{"abandon", confined, (*decision).overloadsOthers, toTopForLong},
	{"reduce", Backlogged, (*decision).stagnates, rungDown},
	{"climb", Reduced | confined, (*decision).hasRecovered, rungUp},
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
	d := &decision{r, slices.Clone(r.records), fits}
	slices.SortStableFunc(d.worstFirst, func(a, b *record) int { return cmp.Compare(a.speed(), b.speed()) })
	states := make([]States, len(d.worstFirst))
	for i, p := range d.worstFirst {
		states[i] = r.states(p)
	}
	for _, rule := range rules {
		for i, p := range d.worstFirst {
			if states[i].Any(rule.from) && rule.applies(d, p) {
				return d.apply(rule.name, rule.effect, p)
			}
		}
	}
	return nil
}

func (d *decision) apply(rule string, e effect, p *record) []Change {
	switch e {
	case markStuck, clearStuck:
		return []Change{{rule, state.Command{Stuck: &state.Stuck{Member: p.Name, Boot: p.Boot, Why: p.checks.failed}}}}
	case toBottom:
		return d.confine(rule, p, bottom)
	case toReplicasOnly:
		return d.confine(rule, p, replicasOnly)
	case rungDown:
		return d.move(rule, p, place{p.rung - 1, p.cause})
	case rungUp:
		return d.move(rule, p, place{p.rung + 1, p.cause})
	case toTopForLong:
		p.pace.refused = d.now
	}
	return d.move(rule, p, place{rung: top})
}

func (d *decision) confine(rule string, p *record, at rung) (out []Change) {
	if yielder, _ := d.placeFor(p); yielder != nil {
		out = d.move("yield", yielder, place{rung: top})
	}
	if p.rung >= quarter {
		p.pace.proven, p.pace.measured = p.speed(), true
	}
	return append(out, d.move(rule, p, place{at, cmp.Or(p.pace.cause, p.cause, string(admission.CPU))})...)
}

func (d *decision) move(rule string, p *record, to place) []Change {
	if p.cause == "" && to.cause == "" && !d.view.Supports(state.Protocol11) { // the log cannot store a reduced share yet
		p.moveTo(d.now, to, d.cfg.Period)
		return nil
	}
	return []Change{{rule, to.command(p.Member)}}
}

func (d *decision) fails(p *record) bool {
	return p.Stuck == "" && p.checks.failed != "" && d.isolated == 0
}

func (d *decision) passes(p *record) bool { return p.checks.passed >= Rounds }

func (d *decision) isNeeded(p *record) bool {
	if !d.isMinority(d.confined()) || p.rung < quarter && d.peersOf(p).all == 0 {
		return true
	}
	return p.rung == bottom && d.hasLastReplica(p, absent|Quarantined)
}

func (d *decision) mayLoseAll(p *record) bool {
	if p.rung == bottom || d.hasLastReplica(p, absent|Quarantined) {
		return false
	}
	return d.states(p).Any(Sidelined) || d.deservesQuarantine(p)
}

// mayLoseStreams applies if the other replica is on a quarantined member. A member that has the only one is being
// rescued, and failovers would have to read from it.
func (d *decision) mayLoseStreams(p *record) bool {
	return p.rung >= quarter && !d.hasLastReplica(p, absent) && d.deservesQuarantine(p)
}

func (d *decision) overloadsOthers(p *record) bool {
	peers := d.peersOf(p)
	return peers.all > 0 && 2*peers.overloaded >= peers.all
}

func (d *decision) stagnates(p *record) bool {
	if p.rung <= quarter || !d.takesStreams(p) {
		return false
	}
	if d.sinceProgress(p) < stepPeriods*d.cfg.Period || d.within(stepPeriods, p.since) || d.within(stepPeriods, p.pace.resyncedAt) {
		return false
	}
	return slices.ContainsFunc(d.records, func(other *record) bool {
		return d.takesStreams(other) && !d.within(stepPeriods, other.pace.behindAt)
	})
}

func (d *decision) hasRecovered(p *record) bool {
	switch {
	case !d.calm(p) || p.Phase != state.Active:
		return false
	case p.rung > bottom && (!p.stepped || d.queues(p)):
		return false
	}
	return !p.fell || !d.within(p.backoff(), p.since)
}
