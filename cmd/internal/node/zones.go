package node

import (
	"maps"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/router/api"
)

// describeZones returns the cost of losing each named zone, in order of name.
func describeZones(v *state.View, members []control.MemberInfo) (out []api.Zone) {
	alive, zoneOf := aliveMembers(members), map[string]string{}
	for _, m := range v.Members {
		zoneOf[m.Name] = strings.ToValidUTF8(m.Zone, "?") // it becomes a metric label
	}
	zones := slices.Compact(slices.Sorted(maps.Values(zoneOf)))
	now := func(name string) bool { return alive[name] }
	for _, zone := range zones {
		if zone == "" {
			continue
		}
		z := api.Zone{Name: zone}
		if len(zones) > 1 {
			after := func(name string) bool { return alive[name] && zoneOf[name] != zone }
			z.Quorum = hasQuorum(members, now) && !hasQuorum(members, after)
			for p := range uint32(len(v.Owners)) {
				if v.ReadyReplicas(p, after) == 0 && v.ReadyReplicas(p, now) > 0 {
					z.Partitions++
				}
			}
		}
		out = append(out, z)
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
