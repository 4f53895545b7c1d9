package api

import (
	"strings"
	"testing"
)

func TestMoreNodesAreAdvisedOnlyIfTheyHelp(t *testing.T) {
	for behind, want := range map[string]bool{"a": false, "ab": true, "abcd": true} {
		s := Status{Readiness: Readiness{Ready: true}}
		var members []Member
		for _, name := range "abcd" {
			m := Member{Name: string(name), Alive: true, Phase: "active"}
			if strings.ContainsRune(behind, name) {
				m.Load = &NodeLoad{Card: 1}
				s.Backlogs = append(s.Backlogs, Backlog{Node: m.Name, AgeMs: 2000, Cause: "network"})
			}
			members = append(members, m)
		}
		problems := Diagnose(&s, members, nil)
		if len(problems) != 2*len(behind) {
			t.Fatalf("%s: problems %+v", behind, problems)
		}
		for _, p := range problems {
			if strings.Contains(p.Text, "add nodes") != want {
				t.Errorf("%s behind: %s", behind, p.Text)
			}
		}
	}
}
