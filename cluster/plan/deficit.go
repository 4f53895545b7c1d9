package plan

import (
	"fmt"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Deficit explains why a member has less than its share of the work. The zero value means that it has its share.
// The field names are part of the wire format.
type Deficit struct {
	Cause   string `msgpack:"Cause"`   // one of the codes in docs/design/holds.md
	Reason  string `msgpack:"Reason"`  // a clause for operators, in which "it" is the member
	Streams int    `msgpack:"Streams"` // its full share, in streams of average load
	Passing bool   `msgpack:"Passing"` // the cause is a normal step of rebalancing, and needs no action
}

// CauseMoving is the Deficit.Cause of a member for which the planner knows no obstacle.
const CauseMoving = "moving"

// Deficits returns an entry for each live member that is staying.
func Deficits(in Input) map[string]Deficit {
	p := newPlanner(in)
	var staying []shard.Member
	for _, m := range in.View.Members {
		if p.alive(m.Name) && !p.is(m.Name, roster.Draining|roster.Leaving) {
			staying = append(staying, shard.Member{Name: m.Name, Weight: m.Weight})
		}
	}
	b := p.newBalance(staying, in.Streams.measured())
	for id, a := range in.View.AllAssignments() {
		b.load[a.Node] += b.scale.load(id)
	}

	out := make(map[string]Deficit, len(staying))
	for _, m := range staying {
		var d Deficit
		share := b.share[m.Name]
		missing := share - b.load[m.Name]
		switch {
		case p.Rights[m.Name].Share < 1:
			d = p.explainLimit(m.Name)
		case missing >= 1 && missing > looseTolerance*share:
			d = p.explainStreams(&b, m.Name)
		case !p.owns(m.Name):
			d = p.explainReplicas(m.Name)
		}
		if d.Cause != "" {
			d.Streams = int(math.Round(share))
		}
		out[m.Name] = d
	}
	return out
}

func lasting(cause, format string, args ...any) Deficit {
	return Deficit{Cause: cause, Reason: fmt.Sprintf(format, args...)}
}

func passing(cause, format string, args ...any) Deficit {
	return Deficit{Cause: cause, Reason: fmt.Sprintf(format, args...), Passing: true}
}

// explainLimit describes a member whose share the roster has lowered.
func (p *planner) explainLimit(name string) Deficit {
	if p.Rights[name].LacksBandwidth {
		return lasting("quarantined", "its network is still too slow for its share of the events: repair it, or lower its --weight")
	}
	const reason = "it could not keep up, so it gets %.0f %% of its streams; the rest returns in steps while it keeps up"
	percent := 100 * p.Rights[name].Share
	if p.is(name, roster.Returning|roster.Sidelined|roster.Quarantined) {
		return lasting("quarantined", reason, percent)
	}
	return lasting("reduced", reason, percent)
}

// explainStreams returns the first obstacle to moving a stream to a member.
func (p *planner) explainStreams(b *balance, name string) Deficit {
	switch {
	case p.is(name, roster.Backlogged):
		return lasting("behind", "it is behind with the streams that it has: check its CPU and network")
	case p.is(name, roster.Held):
		return lasting("handover_failed", "it did not accept a stream in time, and will be offered another: check its log")
	case p.Rights[name].Unready > 0:
		return passing("not_ready", "it is starting, or has no link to some member yet")
	case p.awaitsSnapshots():
		return lasting("owners_stopped", "all owners of a partition have shut down, so a move would clear workers: start them again")
	case !p.hasHeadroomForStream(name):
		return noMemory()
	}
	if d := p.explainSources(b, name); d.Cause != "" {
		return d
	}
	if len(p.View.Jobs) > 0 && !p.Streams.Behind {
		return passing("resyncs", "streams move once the running resyncs of replicas have finished")
	}
	return passing(CauseMoving, "streams are moving to it")
}

// explainSources returns why no source of a fuller member can move to a member, or the zero value if one can.
func (p *planner) explainSources(b *balance, name string) Deficit {
	var unreachable, fixed, tooLarge int
	for _, src := range p.View.Catalog.Sources() {
		a := p.View.Assignment(src.ID)
		assigned := a.Node != ""
		s := p.stream(b, src.ID)
		switch {
		case b.unreachable[name][s.id]:
			unreachable++
		case !assigned || a.Handover.To == name:
			return Deficit{}
		case b.load[a.Node] <= b.share[a.Node]: // its node has nothing to give
		case catalog.Binds(src.Endpoint) || !p.Streams.movable(src) || p.Rights[a.Node].Unready > 0:
			fixed++
		case !p.memory.fits(name, p.memory.stream(s.stripe), balanceUtilization):
			tooLarge++
		case b.evensOut(s, a.Node, name):
			return Deficit{}
		}
	}
	switch {
	case unreachable > 0:
		return lasting("engines_unreachable", "it cannot reach the engines of %d streams: check its network and firewall", unreachable)
	case tooLarge > 0:
		return noMemory()
	case fixed > 0:
		return lasting("streams_fixed", "%d streams cannot be handed over: they are disconnected, behind or pushed by their engines, or a move would lose blocks", fixed)
	}
	return lasting("streams_uneven", "a few streams carry most events, and moving one would not even out the load")
}

// explainReplicas returns why a member has no replica. It returns the zero value if nothing holds replicas back, as
// when there are fewer replicas than members.
func (p *planner) explainReplicas(name string) Deficit {
	if i := slices.IndexFunc(p.View.Members, p.preventsDrops); i >= 0 {
		return lasting("member_away", "replicas stay in place while %s shuts down or may return", p.View.Members[i].Name)
	}
	switch {
	case len(p.View.Jobs) > 0:
		return passing("resyncs", "it has no replicas until their resyncs have finished")
	case p.Streams.Balancing || p.Streams.Relieving:
		return passing("streams_first", "replicas move once the streams have moved and the members have caught up")
	case p.memory.headroom != nil && !p.Headroom.Knows(name):
		return passing("not_ready", "it has not reported its memory yet")
	case p.memory.headroom != nil && p.memory.free(name, balanceUtilization) == 0:
		return noMemory()
	}
	return Deficit{}
}

func noMemory() Deficit {
	return lasting("no_memory", "more work would fill over %.0f %% of its memory budget: give it more memory", 100*balanceUtilization)
}

// preventsDrops reports whether no replica may be dropped because of a member.
func (p *planner) preventsDrops(m state.Member) bool {
	return p.mayReturnWithBoundSources(m.Name) || p.drains(m)
}
