package roster

import "github.com/kvcluster/kvcluster/cluster/state"

// States is a set of states. A member is in exactly one of those from Normal to Quarantined, and in any of the others.
type States uint16

// The states.
const (
	Normal      States = 1 << iota // it has its whole share
	Reduced                        // it has a smaller share, but no quarantine
	Returning                      // it climbs the ladder after a quarantine
	Sidelined                      // it would be Quarantined, but has a last replica
	Quarantined                    // it gives up all work
	Unreported                     // it has yet to report to a new leader
	Backlogged                     // it was behind within the last period, and streams wait
	Slow                           // it has stayed behind for a period
	Held                           // further streams would put it behind, or it failed to accept one
	Draining                       // its process shuts down
	Leaving                        // it is removed once it has no work
	Stuck                          // it fails health checks
	Dead                           // according to gossip
	Gone                           // Stuck or Dead for the grace period

	// Members in anyQuarantine count towards the minority that may be in quarantine.
	anyQuarantine = Returning | Sidelined | Quarantined
	absent        = Stuck | Dead | Gone
)

// Any reports whether the sets have a state in common.
func (s States) Any(of States) bool { return s&of != 0 }

// Claim is a member's right to streams or to replicas. A lower value is a lesser right.
type Claim uint8

// The values of Claim.
const (
	Loses     Claim = iota
	LosesLast       // it loses its replicas after its streams, because every move waits for each ingest node
	Keeps           // it gets no more, except for streams that must move
	Gets
)

// Rights is all that the planner and the choice of voters know about a member's condition. The zero value grants nothing.
type Rights struct {
	States   States
	Streams  Claim
	Replicas Claim
	Vote     bool // it may be a Raft voter
	Lead     bool // it may take over the leadership
	// Awaited is set if a stream that it loses waits for a handover. Otherwise the stream fails over, if it can.
	Awaited bool
	// Delays is set if new replicas on any member wait, because resyncs would add to this member's load.
	Delays bool

	Share   float64 // the part of its share of the streams that it may have
	Unready int     // how far it is from being able to continue a stream; 0 = ready
	// Unresponsive is set if it is alive, but its current process is starting or did not respond to the latest health check.
	Unresponsive bool
	// LacksBandwidth is set if it stays in quarantine because it failed its latest bandwidth test.
	LacksBandwidth bool
}

// Alive reports whether the member takes part in the cluster.
func (r Rights) Alive() bool { return r.States != 0 && !r.States.Any(absent) }

// Evacuated reports whether the member is alive, but its streams must leave without waiting for it.
func (r Rights) Evacuated() bool { return r.Alive() && r.Streams == Loses && !r.Awaited }

const (
	yes = true
	no  = false
)

// rightsTable has the rights of each state. A member has the least rights of its states.
var rightsTable = [...]struct {
	state                       States
	streams, replicas           Claim
	vote, lead, awaited, delays bool
}{
	// state, streams, replicas, vote, lead, awaited, delays
	{Normal, Gets, Gets, yes, yes, yes, no},
	{Reduced, Gets, Gets, yes, yes, yes, no},
	{Returning, Gets, Gets, yes, no, yes, no},
	{Sidelined, Loses, LosesLast, yes, no, no, no},
	{Quarantined, Loses, LosesLast, yes, no, no, no},
	{Unreported, Gets, Gets, yes, yes, yes, yes},
	{Backlogged, Keeps, Gets, yes, yes, yes, yes},
	{Slow, Gets, Gets, yes, yes, no, no},
	{Held, Keeps, Gets, yes, yes, yes, no},
	{Draining, Loses, Keeps, no, no, yes, no},
	{Leaving, Loses, Loses, no, no, yes, no},
	{Stuck, Loses, Keeps, yes, yes, no, no},
	{Dead, Loses, Keeps, yes, no, no, no},
	{Gone, Loses, Loses, no, no, no, no},
}

func rightsOf(s States, at rung) Rights {
	r := Rights{
		States:   s,
		Streams:  Gets,
		Replicas: Gets,
		Vote:     true,
		Lead:     true,
		Awaited:  true,
		Share:    at.share(),
	}
	for _, row := range rightsTable {
		if s.Any(row.state) {
			r.Streams = min(r.Streams, row.streams)
			r.Replicas = min(r.Replicas, row.replicas)
			r.Vote = r.Vote && row.vote
			r.Lead = r.Lead && row.lead
			r.Awaited = r.Awaited && row.awaited
			r.Delays = r.Delays || row.delays
		}
	}
	if r.Streams == Loses || r.Share == 0 {
		r.Streams = Loses
		r.Share = 0
		r.Delays = false
	}
	return r
}

// RightsOf returns the rights of a member without a record: those of its states in the log, and of further ones.
func RightsOf(m state.Member, further States) Rights {
	at := positionOf(m)
	return rightsOf(at.state()|departure(m)|further, at.rung)
}

// departure returns which of Draining and Leaving apply to a member.
func departure(m state.Member) States {
	return when(m.Draining, Draining) | when(m.Phase != state.Active, Leaving)
}

func when(condition bool, s States) States {
	if condition {
		return s
	}
	return 0
}
