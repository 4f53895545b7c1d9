package state

import (
	"fmt"
	"strings"
	"testing"
)

func TestMachines(t *testing.T) {
	for members, want := range map[string]string{
		"x@a x@b y@c": "map[0:x 1:x 2:y]",
		"@a @a @b":    "map[0:a 1:a 2:b]",
		"x@a x@a x@b": "map[0:a 1:a 2:b]",
		"x@a x@a x@a": "map[]",
	} {
		var v View
		for i, m := range strings.Fields(members) {
			machine, host, _ := strings.Cut(m, "@")
			v.Members = append(v.Members, Member{Name: fmt.Sprint(i), Machine: machine, Raft: fmt.Sprint(host, ":", i)})
		}
		if got := fmt.Sprint(v.Machines()); got != want {
			t.Errorf("%s: %s, want %s", members, got, want)
		}
	}
}

// Older members ignore these fields, so the state would diverge.
func TestMemberFieldsNeedProtocol11(t *testing.T) {
	for protocol, want := range map[int]string{Protocol10: " 0 false", Protocol11: "x 2 true"} {
		s := New()
		for _, c := range []Command{
			{Bootstrap: &BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}, Protocol: protocol},
			{Introduce: &Member{Name: "a", ServerID: "a", Boot: 1, Machine: "x"}},
			{Introduce: &Member{Name: "b", ServerID: "b", Boot: 1}},
			{Quarantine: &SetQuarantine{Member: "a", Boot: 1, Reduced: 2}},
			{Leave: new("a"), AtShutdown: true},
		} {
			if err := s.Apply(s.Index()+1, c).Err(); err != nil {
				t.Fatal(err)
			}
		}
		image, _ := s.Snapshot()
		s, err := Restore(image)
		if err != nil {
			t.Fatal(err)
		}
		if m := s.View().Members[0]; fmt.Sprintf("%s %d %t", m.Machine, m.Reduced, m.LeavesAtShutdown) != want {
			t.Errorf("protocol %d: %+v", protocol, m)
		}
	}
}
