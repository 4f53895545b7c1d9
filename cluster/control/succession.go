package control

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

// leaderLoss tracks the leader's death on a follower. It belongs to the goroutine of Run.
type leaderLoss struct {
	leader   raft.ServerID // the last leader that was seen alive
	since    time.Time     // when gossip reported it dead; zero while it is alive
	attempts int           // election attempts since then; selects the voter whose turn it is
}

const (
	// electionRetryInterval is the time before the next voter takes its turn. An election needs two
	// messages and two disk writes.
	electionRetryInterval = 500 * time.Millisecond
	// voterStatusTimeout limits the status RPCs that select a candidate.
	voterStatusTimeout = 200 * time.Millisecond
	// handOverPoll is the interval at which HandOver checks for a new leader.
	handOverPoll = 10 * time.Millisecond
)

// HandOver transfers leadership before this process exits. It returns when this node is not the leader,
// no other voter is alive, or ctx is done.
func (c *Control) HandOver(ctx context.Context) {
	c.shuttingDown.Store(true)
	c.wakeRun()
	for {
		leader, _ := c.deps.Log.Leader()
		if q := c.Quorum(); leader != raft.ServerID(c.cfg.Self.ServerID) || q.Alive < 2 {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(handOverPoll):
		}
	}
}

// replaceDeadLeader speeds up the election when gossip reports the leader dead. Raft alone elects a
// leader only after a quorum has noticed. Each voter checks at a random time, and an earlier candidate is
// rejected and waits. That takes one to three heartbeat timeouts, usually longer than gossip.
//
// The live voters therefore take turns, in name order, to do what a leadership transfer would: ask the
// voter with the longest log to start an election. Gossip alone deposes no leader (see raftlog.Elect).
func (c *Control) replaceDeadLeader(ctx context.Context, peers map[string]gossip.Peer) {
	loss := &c.leaderLoss
	now := time.Now()
	if id, hasLeader := c.deps.Log.Leader(); hasLeader && peers[string(id)].Alive {
		*loss = leaderLoss{leader: id}
	}
	dead, known := peers[string(loss.leader)]
	if !known || dead.Alive {
		loss.since = time.Time{}
		return
	}
	if loss.since.IsZero() {
		loss.since = now
		loss.attempts = 0
	}
	if now.Sub(loss.since) < time.Duration(loss.attempts)*electionRetryInterval {
		return
	}
	loss.attempts++
	c.requestElection(ctx, peers, dead)
}

// requestElection asks another voter to stand for election, if it is this node's turn to ask.
func (c *Control) requestElection(ctx context.Context, peers map[string]gossip.Peer, dead gossip.Peer) {
	loss := &c.leaderLoss
	servers, _, err := c.listServers(peers)
	if err != nil {
		return
	}
	voters := count(servers, func(s server) bool { return s.voter })
	liveVoters := slices.DeleteFunc(servers, func(s server) bool { return !s.voter || !s.alive() })
	if len(liveVoters) <= voters/2 {
		return // no quorum
	}
	slices.SortFunc(liveVoters, func(a, b server) int { return cmp.Compare(a.name, b.name) })
	if !liveVoters[(loss.attempts-1)%len(liveVoters)].self {
		return
	}
	to, ok := c.electionCandidate(ctx, liveVoters)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, electionRetryInterval)
	defer cancel()
	err = c.deps.Log.Elect(ctx, to.entry)
	if errors.Is(err, raftlog.ErrLed) {
		loss.attempts-- // Raft has heard from the leader too recently; retry in the next step
		return
	}
	if err != nil {
		c.log.Info("the leader appears dead and no election has started", "leader", dead.Name, "voter", to.name, "error", err)
		return
	}
	c.log.Info("the leader is dead: another voter was asked to lead", "leader", dead.Name, "voter", to.name)
}

// electionCandidate returns the other voter with the longest log. It skips voters that abstain, and
// those that are already candidates, because they would ignore the request. It returns none if a voter
// leads, although this node has not heard from it yet.
func (c *Control) electionCandidate(ctx context.Context, liveVoters []server) (best server, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, voterStatusTimeout)
	defer cancel()
	statuses := make([]status, len(liveVoters))
	var wg sync.WaitGroup
	for i, s := range liveVoters {
		if !s.self {
			wg.Go(func() {
				if st, err := c.fetchStatus(ctx, s.name, briefStatus); err == nil && st.ServerID == s.id {
					statuses[i] = st
				}
			})
		}
	}
	wg.Wait()
	leads := func(st status) bool { return st.ServerID != "" && !st.Follows && !st.Leaderless && !st.Abstains }
	if slices.ContainsFunc(statuses, leads) {
		return server{}, false
	}
	last := uint64(0)
	for i, st := range statuses {
		if st.Follows && !st.Abstains && st.Last > last {
			best = liveVoters[i]
			last = st.Last
			ok = true
		}
	}
	return best, ok
}
