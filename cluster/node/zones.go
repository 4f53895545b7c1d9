package node

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/api"
)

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
