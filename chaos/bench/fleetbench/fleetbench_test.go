package fleetbench

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestPlanAddsThePhasesThatOthersNeed(t *testing.T) {
	for selected, want := range map[string]string{
		"":             "register idle metrics dump unregister kill",
		"memory":       "",
		"return":       "register kill return",
		"join kill":    "register kill return join",
		"stop replace": "register stop restart replace",
	} {
		c := Config{Phases: strings.Fields(selected)}
		var names []string
		for _, p := range c.plan() {
			names = append(names, p.name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%q runs %q, want %q", selected, got, want)
		}
	}
}

func TestWrongScoresOfOtherWorkersAreFound(t *testing.T) {
	presences := []presence{registered, registered, changing, absent}
	for _, c := range []struct {
		scores [4]uint64
		wrong  bool
	}{
		{[4]uint64{48, 32, 32, 0}, false},
		{[4]uint64{48, 32, 0, 0}, false},
		{[4]uint64{48, 16, 32, 0}, true},
		{[4]uint64{48, 0, 32, 0}, true},
		{[4]uint64{48, 32, 48, 0}, true},
		{[4]uint64{48, 32, 32, 32}, true},
	} {
		var runs []api.Run
		for i, score := range c.scores {
			runs = append(runs, api.Run{First: i, End: i + 1, Tiers: api.Tiers{GPU: score}})
		}
		p := prompt{worker: 0, shared: 32, presences: presences}
		own, err := p.checkOthers(runs, []int{0, 1, 2, 3}, presences)
		if errors.Is(err, bench.ErrWrongAnswers) != c.wrong || !c.wrong && own != 48 {
			t.Errorf("scores %v: own score %d, error %v", c.scores, own, err)
		}
	}
}

func TestFailoverEndsAtTheFirstPauseAfterReassignment(t *testing.T) {
	began := time.Now()
	at := func(ms int) time.Time { return began.Add(time.Duration(ms) * time.Millisecond) }
	outcomes := driver.Outcomes{{Done: at(10)}, {Done: at(1700)}, {Done: at(2400)}, {Done: at(2900), Complete: true}, {Done: at(6000)}}
	if got := lastMark(outcomes, began, at(2000)); !got.Equal(at(2400)) {
		t.Errorf("the failover took %v", got.Sub(began))
	}
}

func TestOnlyHealthyNodesAreBlamed(t *testing.T) {
	healthy := []*driver.Node{{Name: "n1"}}
	b := newBlames()
	see := func(alive bool, since uint64) int {
		b.checkMembers(healthy[0], []api.Member{{Name: "n1", Phase: "active", Alive: alive, Since: since}, {Name: "n2"}}, healthy)
		return len(b.take())
	}
	if see(false, 0)+see(true, 5)+see(true, 6) != 0 {
		t.Error("a starting or a dead node counts")
	}
	if see(true, 1) != 1 || see(false, 1) != 1 {
		t.Error("a death is missed")
	}
	b.checkProblems([]api.Problem{{Kind: "node_dead", Text: "n12 is dead"}, {Kind: "behind", Text: "n1 is behind"}}, healthy)
	if got := b.take(); len(got) != 1 || !strings.Contains(got[0], "behind") {
		t.Errorf("blames for problems: %q", got)
	}
}
