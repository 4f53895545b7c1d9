package node

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestCannotLose(t *testing.T) {
	nodes := func(roles ...control.Role) (out []control.MemberInfo) {
		for i, r := range roles {
			out = append(out, control.MemberInfo{Member: state.Member{Name: "n" + string(rune('1'+i))}, Condition: control.ConditionAlive, Role: r})
		}
		return out
	}
	joining := control.MemberInfo{Member: state.Member{Name: "new"}, Condition: control.ConditionJoining, Role: control.RoleNone}
	three := nodes(control.RoleVoter, control.RoleLeader, control.RoleVoter)
	for _, c := range []struct {
		name     string
		q        control.Quorum
		members  []control.MemberInfo
		replicas int
		want     string // "" = any one node may fail
	}{
		{"one", control.Quorum{Voters: 1, Alive: 1, Needed: 1}, nodes(control.RoleLeader), 1, "this node"},
		{"one, and one that joins", control.Quorum{Voters: 1, Alive: 1, Needed: 1}, append(nodes(control.RoleLeader), joining), 1, "this node"},
		{"two", control.Quorum{Voters: 1, Alive: 1, Needed: 1}, nodes(control.RoleFollower, control.RoleLeader), 2, "n2: it is the only voter among 2 nodes"},
		{"three", control.Quorum{Voters: 3, Alive: 3, Needed: 2}, three, 2, ""},
		{"three, one dead", control.Quorum{Voters: 3, Alive: 2, Needed: 2}, three, 2, "another voter: 2 of 3"},
		{"three, two dead", control.Quorum{Voters: 3, Alive: 1, Needed: 2}, three, 2, ""}, // a lost quorum is reported elsewhere
		{"three without copies", control.Quorum{Voters: 3, Alive: 3, Needed: 2}, three, 1, "one replica"},
	} {
		got := cannotLose(c.q, c.members, c.replicas)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}
