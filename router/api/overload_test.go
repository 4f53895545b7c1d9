package api

import (
	"strings"
	"testing"
)

func TestRefusalsNameTheirCause(t *testing.T) {
	full := &NodeLoad{CPU: 1, Queries: 900, RefusedQueries: 100}
	idle := &NodeLoad{Queries: 900, RefusedQueries: 2}
	for _, c := range []struct {
		others        *NodeLoad
		backlogs      []Backlog
		problems      int
		cause, remedy string
	}{
		{full, nil, 3, "too many queries", "add nodes"},
		{idle, nil, 1, "too many queries", "spread the queries"},
		{full, []Backlog{{Node: "a", Cause: "cpu"}}, 3, "for events", "add nodes"},
	} {
		members := []Member{{Name: "a", Load: full}, {Name: "b", Load: c.others}, {Name: "c", Load: c.others}}
		for i := range members {
			members[i].Alive = true
			members[i].Phase = "active"
		}
		var d diagnosis
		d.refusals(members, c.backlogs)
		d.loads(members)
		if len(d) != c.problems || !strings.Contains(d[0].Text, c.cause) || !strings.Contains(d[0].Text, c.remedy) {
			t.Errorf("%+v, want %q and %q", d, c.cause, c.remedy)
		}
	}
}
