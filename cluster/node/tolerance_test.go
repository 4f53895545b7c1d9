package node

import (
	"fmt"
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

// Each letter is the zone of a voter; a capital is dead and "-" has none. The first two own the only partition.
func TestDescribeZones(t *testing.T) {
	for zones, want := range map[string]string{
		"---":   "[]",
		"aaa":   "[{a false 0}]",
		"abc":   "[{a false 0} {b false 0} {c false 0}]",
		"aa-":   "[{a true 1}]",
		"aabbc": "[{a false 1} {b false 0} {c false 0}]",
		"aBc":   "[{a true 1} {b false 0} {c true 0}]",
		"ABc":   "[{a false 0} {b false 0} {c false 0}]",
	} {
		v := &state.View{Owners: [][]state.Owner{{{Name: "0"}, {Name: "1"}}}}
		var members []control.MemberInfo
		for i, letter := range strings.Split(zones, "") {
			m := control.MemberInfo{Role: control.RoleVoter, Condition: control.ConditionAlive}
			m.Name, m.Zone = fmt.Sprint(i), strings.Trim(strings.ToLower(letter), "-")
			if letter != strings.ToLower(letter) {
				m.Condition = control.ConditionDead
			}
			v.Members, members = append(v.Members, m.Member), append(members, m)
		}
		if got := fmt.Sprint(describeZones(v, members)); got != want {
			t.Errorf("%s: got %s, want %s", zones, got, want)
		}
	}
}

func TestSpellingsOfAZoneAreOneZone(t *testing.T) {
	v := &state.View{Members: []state.Member{{Name: "a", Zone: "east"}, {Name: "b", Zone: "East"}, {Name: "c", Zone: "east "}, {Name: "d", Zone: "US-West"}, {Name: "e", Zone: " "}}}
	// A zone's name is a metric label, so it stays as it was typed.
	if zones := describeZones(v, nil); len(zones) != 2 || zones[0].Name != "East" || zones[1].Name != "US-West" {
		t.Errorf("the status has %+v", zones)
	}
}
