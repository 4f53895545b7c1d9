package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Quorum describes whether Raft can commit, as this node sees it.
type Quorum struct {
	Voters, Alive, Needed int  // all voters, live voters, and the size of a quorum
	Led                   bool // a leader is known
	// Missing lists the voters that are not alive in gossip, sorted by name. A voter that is known only
	// from Raft's configuration has its server ID as its name.
	Missing []state.Member
}

// Quorum returns the state of the voters. It also works during startup, before this process is a member
// or knows any entry to be committed.
func (c *Control) Quorum() Quorum {
	voters := c.voters()
	_, hasLeader := c.deps.Log.Leader()
	c.mu.Lock()
	if !hasLeader && len(voters) > 0 && c.mu.newerVoters != nil {
		voters = c.mu.newerVoters
	}
	c.mu.Unlock()
	if voters == nil {
		return Quorum{}
	}
	q := Quorum{Voters: len(voters), Needed: len(voters)/2 + 1, Led: hasLeader}
	peers := c.peers()
	for _, m := range voters {
		if m.ServerID == c.cfg.Self.ServerID || peers[m.ServerID].Alive {
			q.Alive++
		} else {
			q.Missing = append(q.Missing, m)
		}
	}
	c.identify(q.Missing)
	slices.SortFunc(q.Missing, func(a, b state.Member) int { return cmp.Compare(a.Name, b.Name) })
	return q
}

// voters returns the server IDs and addresses of the voters in this node's Raft configuration, or nil if Raft has shut down.
func (c *Control) voters() []state.Member {
	servers, err := c.deps.Log.Servers()
	if err != nil {
		return nil
	}
	out := []state.Member{}
	for _, s := range servers {
		m := state.Member{Name: string(s.ID), ServerID: string(s.ID)}
		if !s.Nowhere() {
			m.Raft = string(s.Address)
		}
		if s.Voter {
			out = append(out, m)
		}
	}
	return out
}

// identify completes the voters that the log knows as members, whether or not that is committed.
func (c *Control) identify(voters []state.Member) {
	if len(voters) == 0 {
		return
	}
	members := slices.Concat(c.deps.Log.Introduced(), c.View().Members)
	for i, voter := range voters {
		if at := slices.IndexFunc(members, func(m state.Member) bool { return m.ServerID == voter.ServerID }); at >= 0 {
			voters[i] = members[at]
			voters[i].Raft = cmp.Or(voter.Raft, members[at].Raft)
		}
	}
}

// learnVoters records the voters of the peer with the longest log, if that is longer than this node's. The votes may
// have moved while this node was down, and without a leader Raft does not tell it.
func (c *Control) learnVoters(ctx context.Context, peers map[string]gossip.Peer) {
	ctx, cancel := context.WithTimeout(ctx, rpcTimeout)
	defer cancel()
	responses := make(chan voterList, len(peers))
	var all sync.WaitGroup
	for _, p := range peers {
		if p.Alive {
			all.Go(func() {
				var list voterList
				body, err := c.deps.Calls.Call(ctx, p.Name, methodVoters, nil)
				if err == nil && state.Unmarshal(body, &list) == nil {
					responses <- list
				}
			})
		}
	}
	all.Wait()
	close(responses)
	longest := voterList{Last: c.deps.Log.LastIndex()}
	for list := range responses {
		if list.Last > longest.Last {
			longest = list
		}
	}
	c.setNewerVoters(longest.Voters)
}

func (c *Control) setNewerVoters(voters []state.Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.newerVoters = voters
}

// Lack explains why Raft cannot commit, or returns "" if no cause is known.
func (q Quorum) Lack() string {
	switch {
	case q.Alive < q.Needed:
		var names []string
		for _, m := range q.Missing {
			names = append(names, m.Name)
		}
		start := strings.Join(names, ", ")
		if n := q.Needed - q.Alive; n < len(names) {
			start = fmt.Sprintf("%d of %s", n, start)
		}
		return fmt.Sprintf("no quorum (%d of %d voters are reachable, %d are needed): "+
			"restart %s, or see kvcluster recover --help if their disks are lost", q.Alive, q.Voters, q.Needed, start)
	case !q.Led:
		return "no Raft leader is elected"
	}
	return ""
}

// Reasons that Waiting returns.
const (
	WaitingForMajority = "waiting_for_majority"
	WaitingForLeader   = "waiting_for_leader"
	WaitingForLog      = "waiting_for_log"
	WaitingForDisk     = "disk_full"
)

// Waiting explains why this process is not a member yet. It lists the missing voters if there is no quorum.
func (c *Control) Waiting() (reason, text string, missing []state.Member) {
	q := c.Quorum()
	c.mu.Lock()
	admissionErr := c.mu.admissionErr
	c.mu.Unlock()
	switch {
	case c.deps.Log.Full():
		return WaitingForDisk, "free space on the disk of the data directory, which is too full for the Raft log", nil
	case q.Voters > 0 && q.Alive < q.Needed:
		return WaitingForMajority, q.Lack(), q.Missing
	case q.Voters > 0 && !q.Led:
		return WaitingForLeader, "the voters to elect a leader", nil
	case q.Voters > 0:
		return WaitingForLeader, "the leader to acknowledge this node's restart", nil
	case errors.Is(admissionErr, raftlog.ErrNoLeader):
		return WaitingForLeader, "a Raft leader to be elected (run kvcluster status on a member for the cause; " +
			"if every node reports this, the bootstrap node is gone: restart all nodes)", nil
	case admissionErr != nil:
		return WaitingForLeader, "a response from the cluster: " + admissionErr.Error(), nil
	case c.View().Index == 0:
		return WaitingForLog, fmt.Sprintf("the Raft log; check that other nodes can reach %s (--host, --raft)", c.cfg.Self.Raft), nil
	}
	return WaitingForLeader, "the leader to admit this node", nil
}
