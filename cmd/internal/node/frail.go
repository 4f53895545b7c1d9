package node

import (
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/control"
)

// frail says whose death the cluster could not make good by itself, and why; "" when any one
// node may die, or when too many have already. copies is how many the partitions have.
func frail(q control.Quorum, members []control.MemberInfo, copies int) string {
	var votes string
	nodes := 0
	for _, m := range members {
		if m.Standing == control.StandingJoining || m.Standing == control.StandingRefused {
			continue
		}
		nodes++
		if m.Role == control.RoleLeader || m.Role == control.RoleVoter {
			votes = m.Name
		}
	}
	switch {
	case nodes == 1:
		return alone
	case q.Voters == 1 && q.Alive == 1:
		return fmt.Sprintf("%s: it is the only voter among %d nodes", votes, nodes)
	case q.Voters > 0 && q.Alive == q.Needed:
		return fmt.Sprintf("another voter: %d of %d are left, and %d are needed", q.Alive, q.Voters, q.Needed)
	case copies == 1:
		return "a node: each partition has one replica (bootstrapped with --replicas 1)"
	}
	return ""
}

// alone is what frail says of a node without others.
const alone = "this node: there is no other"
