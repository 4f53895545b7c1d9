package control

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/shard"
)

// server is a Raft server with what the choice of voters and of a successor needs. The fields before poll are facts
// from the Raft configuration, the view and gossip.
type server struct {
	entry      raftlog.Server // in the Raft configuration
	id         string
	name       string
	zone       string
	machine    string // see state.View.Machines
	self       bool   // this node
	voter      bool
	membership membership
	heard      bool // alive in gossip
	fit        bool // see roster.Rights.Vote
	mayLead    bool // see roster.Rights.Lead

	// checkCaughtUp sets these. reported is the server's latest response, or the zero value.
	poll     pollResult
	reported status
}

// membership is how far a Raft server is on its way out of the cluster.
type membership uint8

const (
	memberStays   membership = iota
	memberLeaves             // a member that gives up its partitions and streams
	memberRemoved            // not a member; its process is exiting or has exited
)

// pollResult is what checkCaughtUp has found out about a server's log.
type pollResult uint8

const (
	notPolled    pollResult = iota // the server is assumed to have caught up
	pollCaughtUp                   // it has committed this leader's whole log
	pollLagging                    // it responded, but lacks part of the log
	pollSilent                     // it did not respond
)

func (s server) lags() bool { return s.poll == pollLagging || s.poll == pollSilent }

// alive reports whether the server counts towards a quorum. A lagging voter does not; see checkCaughtUp.
func (s server) alive() bool { return s.heard && !(s.voter && s.lags()) }

// ready reports whether the server may be promoted.
func (s server) ready() bool { return s.heard && s.fit && !s.lags() }

// abstains reports whether the server lacks the right to lead, or has said that it does not stand for election.
func (s server) abstains() bool { return !s.mayLead || s.reported.Abstains }

// wantedVoters returns the largest odd number that exceeds neither members nor raftlog.MaxVoters, at least 1.
func wantedVoters(members int) int {
	if members%2 == 0 {
		members--
	}
	return max(1, min(raftlog.MaxVoters, members))
}

// minVoters is the number of voters that absent members do not reduce. A single voter would tolerate no more
// failures, and the loss of its disk would end the cluster.
const minVoters = 3

// targetVoters returns the number of voters that the servers should have. staying counts the members that are not
// leaving, present or absent.
func targetVoters(servers []server, staying int) int {
	fit := count(servers, func(s server) bool { return s.fit })
	counted := max(fit, min(staying, minVoters))
	return min(wantedVoters(counted), domainLimit(servers, sameZone), domainLimit(servers, sameMachine))
}

// The values of shard.Member.Overlap.
const (
	sameZone    = 1
	sameMachine = 2
)

// sharesDomain reports whether two servers are in the same zone, or on the same machine.
func (s server) sharesDomain(domain int, other server) bool {
	here := shard.Member{Zone: s.zone, Machine: s.machine}
	there := shard.Member{Zone: other.zone, Machine: other.machine}
	return here.Overlap(there) >= domain
}

// isFitVoter reports whether a server has a vote, and may keep it.
func (s server) isFitVoter() bool { return s.voter && s.fit }

// domainLimit returns 3 if the cluster could lose any zone, or any machine, with three voters but not with five, which
// need a second member in two of them. Otherwise it returns raftlog.MaxVoters.
func domainLimit(servers []server, domain int) int {
	ranks := map[int]int{} // how many members are the first in their domain, the second, and so on
	for i, s := range servers {
		if s.fit {
			rank := count(servers[:i], func(o server) bool { return o.fit && s.sharesDomain(domain, o) })
			ranks[rank]++
		}
	}
	if ranks[0] == 3 && ranks[1] == 1 {
		return 3
	}
	return raftlog.MaxVoters
}

func count(servers []server, is func(server) bool) (n int) {
	for _, s := range servers {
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
func nextVoter(servers []server, staying int) (promote, demote *server) {
	want := targetVoters(servers, staying)
	voters := 0
	var unfit []*server
	ready := 0
	leaving := false
	for i := range servers {
		switch s := &servers[i]; {
		case s.voter:
			voters++
			if !s.fit && !s.self { // a leaving leader transfers leadership first
				unfit = append(unfit, s)
				leaving = leaving || s.membership != memberStays
			}
		case s.ready():
			ready++
		}
	}
	// A leaving leader votes until it has a successor, so allow one extra voter.
	if slices.ContainsFunc(servers, func(s server) bool { return s.self && s.voter && !s.fit }) {
		want = min(want+1, raftlog.MaxVoters)
	}
	// Promotions must be able to reach an odd number, unless an even one is wanted.
	enoughReady := want%2 == 0 || ready >= 1+voters%2
	switch {
	case voters > want:
		return nil, worstVoter(servers)
	case len(unfit) > 0 && ready > 0 && voters < raftlog.MaxVoters:
		return bestCandidate(servers), nil // the next step demotes the unfit voter
	case len(unfit) > 0 && ready > 0:
		return nil, worstVoter(servers)
	case leaving:
		return nil, worstVoter(servers)
	case voters < want && ready > 0 && enoughReady:
		return bestCandidate(servers), nil
	case voters != want || !canSpread(servers):
		return nil, nil
	case voters < raftlog.MaxVoters:
		return bestCandidate(servers), nil // the next step demotes a voter of the most represented zone
	}
	return nil, worstVoter(servers) // the next step promotes the candidate
}

// canSpread reports whether moving a vote would even out the zones or machines. A move passes through an even
// number of voters, so it begins only while all of them are healthy.
func canSpread(servers []server) bool {
	if slices.ContainsFunc(servers, func(s server) bool { return s.voter && !(s.alive() && s.fit) }) {
		return false
	}
	// The choice of the second step depends on the first.
	servers = slices.Clone(servers)
	steps := []func([]server) *server{bestCandidate, worstVoter}
	if count(servers, func(s server) bool { return s.voter }) >= raftlog.MaxVoters {
		slices.Reverse(steps)
	}
	var joined, left []int
	for _, step := range steps {
		s := step(servers)
		switch {
		case s == nil, !s.voter && s.abstains():
			return false
		case s.voter:
			left = votersNearby(servers, *s)
		default:
			joined = votersNearby(servers, *s)
		}
		s.voter = !s.voter
	}
	return slices.Compare(joined, left) < 0
}

// votersNearby counts the other fit voters in a server's zone, and on its machine.
func votersNearby(servers []server, of server) []int {
	in := func(domain int) int {
		return count(servers, func(s server) bool { return s.isFitVoter() && s.id != of.id && s.sharesDomain(domain, of) })
	}
	return []int{in(sameZone), in(sameMachine)}
}

// bestCandidate returns a ready non-voter from the zone and machine with the fewest voters.
func bestCandidate(servers []server) *server {
	return pick(servers, func(s server) bool { return !s.voter && s.ready() }, func(a, b server) int {
		return cmp.Or(slices.Compare(votersNearby(servers, a), votersNearby(servers, b)), cmp.Compare(a.name, b.name))
	})
}

// hasQuorumWithout reports whether the live voters would have a quorum if one server were demoted.
func hasQuorumWithout(servers []server, without string) bool {
	voters := 0
	alive := 0
	for _, s := range servers {
		if s.voter && s.id != without {
			voters++
			if s.alive() {
				alive++
			}
		}
	}
	return alive > voters/2
}

// worstVoter returns the voter to demote. It prefers an unfit voter (dead, then removed, then any), then
// a dead one, then one from the most represented zone. It never returns the leader or a voter that
// the quorum depends on.
func worstVoter(servers []server) *server {
	rank := func(s server) int {
		switch {
		case !s.fit && !s.alive():
			return 0
		case s.membership == memberRemoved:
			return 1
		case !s.fit:
			return 2
		case !s.alive():
			return 3
		}
		return 4
	}
	dispensable := func(s server) bool { return s.voter && !s.self && hasQuorumWithout(servers, s.id) }
	return pick(servers, dispensable, func(a, b server) int {
		return cmp.Or(
			cmp.Compare(rank(a), rank(b)),
			slices.Compare(votersNearby(servers, b), votersNearby(servers, a)),
			byName(b, a),
		)
	})
}

// successor returns a live, fit voter with free disk space to take over leadership, or nil. If acceptLowSpace is
// set, it falls back to a voter whose disk is nearly full.
func successor(servers []server, acceptLowSpace bool) *server {
	electable := func(s server) bool {
		return s.isFitVoter() && s.alive() && !s.abstains()
	}
	best := pick(servers, func(s server) bool { return !s.self && electable(s) && !s.reported.LowSpace }, byName)
	if best == nil && acceptLowSpace {
		best = pick(servers, func(s server) bool { return !s.self && electable(s) }, byName)
	}
	return best
}

func byName(a, b server) int { return cmp.Compare(a.name, b.name) }

// pick returns the least of the eligible servers, or nil.
func pick(servers []server, eligible func(server) bool, compare func(a, b server) int) *server {
	var best *server
	for i := range servers {
		if eligible(servers[i]) && (best == nil || compare(servers[i], *best) < 0) {
			best = &servers[i]
		}
	}
	return best
}
