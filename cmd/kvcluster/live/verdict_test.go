package live

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestDeadNodesShareOneRemedyThatNamesTheFirst(t *testing.T) {
	members := []api.Member{{Name: "north"}, {Name: "south"}, {Name: "west", Alive: true, Role: "leader"}}
	problems := api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}}, members, nil)
	const want = "north is dead: restart it, or run kvcluster remove north (also south)"
	if got := mergeProblems(problems, members); len(got) != 1 || got[0].Text != want {
		t.Errorf("got %+v, want %q", got, want)
	}
}
