package node

import (
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/control"
)

// cannotLose names the node whose failure the cluster could not recover from by itself, and the reason. It
// returns "" if any one node may fail. A quorum that is already lost is not reported here. replicas is the
// number of replicas per partition.
func cannotLose(q control.Quorum, members []control.MemberInfo, replicas int) string {
	var votes string
	nodes := 0
	for _, m := range members {
		if m.Condition == control.ConditionJoining || m.Condition == control.ConditionRefused {
			continue
		}
		nodes++
		if m.Role == control.RoleLeader || m.Role == control.RoleVoter {
			votes = m.Name
		}
	}
	switch {
	case nodes == 1:
		return cannotLoseOnlyNode
	case q.Voters == 1 && q.Alive == 1:
		return fmt.Sprintf("%s: it is the only voter among %d nodes", votes, nodes)
	case q.Voters > 0 && q.Alive == q.Needed:
		return fmt.Sprintf("another voter: %d of %d are left, and %d are needed", q.Alive, q.Voters, q.Needed)
	case replicas == 1:
		return "a node: each partition has one replica (bootstrapped with --replicas 1)"
	}
	return ""
}

// cannotLoseOnlyNode is the result of cannotLose for a single node.
const cannotLoseOnlyNode = "this node: there is no other"
