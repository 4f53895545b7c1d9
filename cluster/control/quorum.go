package control

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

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
	var q Quorum
	servers, err := c.deps.Log.Servers()
	if err != nil {
		return q // Raft has shut down
	}
	_, q.Led = c.deps.Log.Leader()
	peers := c.peers()
	var members []state.Member
	for _, s := range servers {
		id := string(s.ID)
		switch {
		case !s.Voter:
			continue
		case id == c.cfg.Self.ServerID || peers[id].Alive:
			q.Alive++
		default:
			if members == nil {
				members = slices.Concat(c.deps.Log.Introduced(), c.View().Members)
			}
			missing := state.Member{Name: id, ServerID: id}
			if i := slices.IndexFunc(members, func(m state.Member) bool { return m.ServerID == id }); i >= 0 {
				missing = members[i]
			}
			if !s.Nowhere() {
				missing.Raft = string(s.Address)
			}
			q.Missing = append(q.Missing, missing)
		}
		q.Voters++
	}
	q.Needed = q.Voters/2 + 1
	slices.SortFunc(q.Missing, func(a, b state.Member) int { return cmp.Compare(a.Name, b.Name) })
	return q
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
		return fmt.Sprintf("no quorum (%d of %d voters are reachable, %d are needed): restart %s, or see kvcluster recover --help if their disks are lost", q.Alive, q.Voters, q.Needed, start)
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
	heard := c.mu.admissionErr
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
	case errors.Is(heard, raftlog.ErrNoLeader):
		return WaitingForLeader, "a Raft leader to be elected (run kvcluster status on a member for the cause; " +
			"if every node reports this, the bootstrap node is gone: restart all nodes)", nil
	case heard != nil:
		return WaitingForLeader, "a response from the cluster: " + heard.Error(), nil
	case c.View().Index == 0:
		return WaitingForLog, fmt.Sprintf("the Raft log; check that other nodes can reach %s (--host, --raft)", c.cfg.Self.Raft), nil
	}
	return WaitingForLeader, "the leader to admit this node", nil
}
