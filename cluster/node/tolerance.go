package node

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/api"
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

// describeZones returns the cost of losing each named zone, in order of name.
func describeZones(v *state.View, members []control.MemberInfo) (out []api.Zone) {
	zoneOf := v.Zones()
	zones := slices.Compact(slices.Sorted(maps.Values(zoneOf)))
	for _, zone := range zones {
		if zone == "" {
			continue
		}
		z := api.Zone{Name: zone}
		if len(zones) > 1 {
			z.Quorum, z.Partitions = costOfLosing(v, members, func(name string) bool { return zoneOf[name] == zone })
		}
		out = append(out, z)
	}
	return out
}

// describeMachines returns the cost of losing each machine that has several members, in order of name.
func describeMachines(v *state.View, members []control.MemberInfo) (out []api.Machine) {
	nodes := map[string][]string{}
	for _, m := range v.Members {
		machine := state.CanonicalMachine(m.Machine)
		nodes[machine] = append(nodes[machine], m.Name)
	}
	for _, machine := range slices.Sorted(maps.Keys(nodes)) {
		if m := (api.Machine{Name: machine, Nodes: nodes[machine], Only: len(nodes) == 1}); machine != "" && len(m.Nodes) > 1 {
			m.Quorum, m.Partitions = costOfLosing(v, members, func(name string) bool { return slices.Contains(m.Nodes, name) })
			out = append(out, m)
		}
	}
	return out
}

func costOfLosing(v *state.View, members []control.MemberInfo, lost func(name string) bool) (quorum bool, partitions int) {
	alive := aliveMembers(members)
	now := func(name string) bool { return alive[name] }
	after := func(name string) bool { return alive[name] && !lost(name) }
	for p := range uint32(len(v.Owners)) {
		if v.ReadyReplicas(p, after) == 0 && v.ReadyReplicas(p, now) > 0 {
			partitions++
		}
	}
	return hasQuorum(members, now) && !hasQuorum(members, after), partitions
}

func describeShortfalls(now uint64, without map[string]uint64) (out []api.Shortfall) {
	if now > 0 {
		out = append(out, api.Shortfall{Bytes: now})
	}
	for _, name := range slices.Sorted(maps.Keys(without)) {
		out = append(out, api.Shortfall{Without: name, Bytes: without[name]})
	}
	return out
}

func hasQuorum(members []control.MemberInfo, alive func(name string) bool) bool {
	voters, live := 0, 0
	for _, m := range members {
		if m.Role == control.RoleLeader || m.Role == control.RoleVoter {
			voters++
			if alive(m.Name) {
				live++
			}
		}
	}
	return live > voters/2
}
