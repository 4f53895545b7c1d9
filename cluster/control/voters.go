package control

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/shard"
)

// seat is a Raft server with the facts that voter selection needs.
type seat struct {
	id, name, zone string
	machine        string // see state.View.Machines
	voter          bool
	self           bool // this node
	alive          bool // alive in gossip; checkCaughtUp clears it for a lagging voter
	removed        bool // not a member; its process is exiting or has exited
	stays          bool // a member that is not leaving
	fit            bool // see roster.Rights.Vote
	ready          bool // alive, fit and caught up, so it may be promoted
	full           bool // its disk is nearly full; set by checkCaughtUp
	silent         bool // it did not respond; set by checkCaughtUp
	abstains       bool // it lacks roster.Rights.Lead, or checkCaughtUp found that it does not stand for election
	resigned       bool // see status.Resigned
}

// wantedVoters returns the largest odd number that exceeds neither members nor raftlog.MaxVoters, at least 1.
func wantedVoters(members int) int { return max(1, min(raftlog.MaxVoters, members-1+members%2)) }

// minVoters is the number of voters that absent members do not reduce. A single voter would tolerate no more
// failures, and the loss of its disk would end the cluster.
const minVoters = 3

// targetVoters returns the number of voters that the seats should have. staying counts the members that are not
// leaving, present or absent.
func targetVoters(seats []seat, staying int) int {
	fit := count(seats, func(s seat) bool { return s.fit })
	return min(wantedVoters(max(fit, min(staying, minVoters))), domainLimit(seats, sameZone), domainLimit(seats, sameMachine))
}

// The values of shard.Member.Overlap.
const sameZone, sameMachine = 1, 2

func (s seat) shares(domain int, other seat) bool {
	return shard.Member{Zone: s.zone, Machine: s.machine}.Overlap(shard.Member{Zone: other.zone, Machine: other.machine}) >= domain
}

// domainLimit returns 3 if the cluster could lose any zone, or any machine, with three voters but not with five, which
// need a second member in two of them. Otherwise it returns raftlog.MaxVoters.
func domainLimit(seats []seat, domain int) int {
	ranks := map[int]int{} // how many members are the first in their domain, the second, and so on
	for i, s := range seats {
		if s.fit {
			ranks[count(seats[:i], func(o seat) bool { return o.fit && s.shares(domain, o) })]++
		}
	}
	if ranks[0] == 3 && ranks[1] == 1 {
		return 3
	}
	return raftlog.MaxVoters
}

func count(seats []seat, is func(seat) bool) (n int) {
	for _, s := range seats {
		if is(s) {
			n++
		}
	}
	return n
}

// nextVoter returns the next server to promote or demote. It returns neither if the configuration is
// right or no change would help. Repeated application terminates.
//
// A leaving voter is demoted even without a replacement. No step leaves the live voters
// without a quorum. Such a change could not commit, because it needs a quorum of the new configuration.
func nextVoter(seats []seat, staying int) (promote, demote *seat) {
	want, voters := targetVoters(seats, staying), 0
	var unfit []*seat
	ready, leaving := 0, false
	for i := range seats {
		switch s := &seats[i]; {
		case s.voter:
			voters++
			if !s.fit && !s.self { // a leaving leader transfers leadership first
				unfit = append(unfit, s)
				leaving = leaving || !s.stays
			}
		case s.ready:
			ready++
		}
	}
	// A leaving leader votes until it has a successor, so allow one extra voter.
	if slices.ContainsFunc(seats, func(s seat) bool { return s.self && s.voter && !s.fit }) {
		want = min(want+1, raftlog.MaxVoters)
	}
	switch {
	case voters > want:
		return nil, worstVoter(seats)
	case len(unfit) > 0 && ready > 0 && voters < raftlog.MaxVoters:
		return bestCandidate(seats), nil // the next step demotes the unfit voter
	case len(unfit) > 0 && ready > 0:
		return nil, worstVoter(seats)
	case leaving:
		return nil, worstVoter(seats)
	case voters < want && ready > 0 && (want%2 == 0 || ready >= 1+voters%2): // promote only if an odd number can be reached
		return bestCandidate(seats), nil
	case voters != want || !canSpread(seats):
		return nil, nil
	case voters < raftlog.MaxVoters:
		return bestCandidate(seats), nil // the next step demotes a voter of the most represented zone
	}
	return nil, worstVoter(seats) // the next step promotes the candidate
}

// canSpread reports whether moving a vote would even out the zones or machines. A move passes through an even
// number of voters, so it begins only while all of them are healthy.
func canSpread(seats []seat) bool {
	if slices.ContainsFunc(seats, func(s seat) bool { return s.voter && !(s.alive && s.fit) }) {
		return false
	}
	// The choice of the second step depends on the first.
	seats = slices.Clone(seats)
	steps := []func([]seat) *seat{bestCandidate, worstVoter}
	if count(seats, func(s seat) bool { return s.voter }) >= raftlog.MaxVoters {
		slices.Reverse(steps)
	}
	var joined, left []int
	for _, step := range steps {
		s := step(seats)
		switch {
		case s == nil || !s.voter && s.abstains:
			return false
		case s.voter:
			left = crowd(seats, *s)
		default:
			joined = crowd(seats, *s)
		}
		s.voter = !s.voter
	}
	return slices.Compare(joined, left) < 0
}

// crowd counts the other fit voters in a seat's zone, and on its machine.
func crowd(seats []seat, of seat) []int {
	in := func(domain int) int {
		return count(seats, func(s seat) bool { return s.voter && s.fit && s.id != of.id && s.shares(domain, of) })
	}
	return []int{in(sameZone), in(sameMachine)}
}

// bestCandidate returns a ready non-voter from the zone and machine with the fewest voters.
func bestCandidate(seats []seat) *seat {
	return pick(seats, func(s seat) bool { return !s.voter && s.ready }, func(a, b seat) int {
		return cmp.Or(slices.Compare(crowd(seats, a), crowd(seats, b)), cmp.Compare(a.name, b.name))
	})
}

// hasQuorumWithout reports whether the live voters would have a quorum if one server were demoted.
func hasQuorumWithout(seats []seat, without string) bool {
	voters, alive := 0, 0
	for _, s := range seats {
		if s.voter && s.id != without {
			voters++
			if s.alive {
				alive++
			}
		}
	}
	return alive > voters/2
}

// worstVoter returns the voter to demote. It prefers an unfit voter (dead, then removed, then any), then
// a dead one, then one from the most represented zone. It never returns the leader or a voter that
// the quorum depends on.
func worstVoter(seats []seat) *seat {
	rank := func(s seat) int {
		switch {
		case !s.fit && !s.alive:
			return 0
		case s.removed:
			return 1
		case !s.fit:
			return 2
		case !s.alive:
			return 3
		}
		return 4
	}
	return pick(seats, func(s seat) bool { return s.voter && !s.self && hasQuorumWithout(seats, s.id) }, func(a, b seat) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), -slices.Compare(crowd(seats, a), crowd(seats, b)), -cmp.Compare(a.name, b.name))
	})
}

// successor returns a live, fit voter with free disk space to take over leadership, or nil. If orFull is
// set, it falls back to a voter whose disk is nearly full.
func successor(seats []seat, orFull bool) *seat {
	may := func(full bool) *seat {
		return pick(seats, func(s seat) bool { return s.voter && !s.self && s.alive && s.fit && !s.abstains && s.full == full }, byName)
	}
	if orFull {
		return cmp.Or(may(false), may(true))
	}
	return may(false)
}

func byName(a, b seat) int { return cmp.Compare(a.name, b.name) }

func pick(seats []seat, may func(seat) bool, compare func(a, b seat) int) *seat {
	var best *seat
	for i := range seats {
		if may(seats[i]) && (best == nil || compare(seats[i], *best) < 0) {
			best = &seats[i]
		}
	}
	return best
}
