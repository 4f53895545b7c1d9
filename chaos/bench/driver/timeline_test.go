package driver

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestOnlyAMarkExplainsAWrongScore(t *testing.T) {
	lost := func(worker string) api.Scores {
		return api.Scores{
			Doubts:     []api.Doubt{{Reason: "events_lost", TooLow: true, Instances: []string{worker}}},
			EventsLost: api.EventsLost{Ranks: 1, Instances: []string{worker}},
		}
	}
	low := func(worker string) api.Scores {
		return api.Scores{Doubts: []api.Doubt{{Reason: "memory_limit", TooLow: true, Instances: []string{worker}}}}
	}
	high := api.Scores{Doubts: []api.Doubt{{Reason: "no_removals", TooHigh: true, All: true}}}
	for _, c := range []struct {
		response api.Scores
		order    int
		want     Scores
	}{
		{api.Scores{}, 0, Scores{Exact: 1}},
		{api.Scores{}, -1, Scores{WrongUnmarked: 1}},
		{api.Scores{Stale: true}, 0, Scores{ExactMarked: 1}},
		{api.Scores{Partial: true}, 1, Scores{WrongMarked: 1}},
		{lost("7"), -1, Scores{WrongMarked: 1, Cleared: 1}},
		{lost("7"), 1, Scores{WrongUnmarked: 1, Cleared: 1}},
		{low("7"), -1, Scores{WrongMarked: 1}},
		{low("7"), 1, Scores{WrongUnmarked: 1}},
		{low("8"), -1, Scores{WrongUnmarked: 1}},
		{high, 1, Scores{WrongMarked: 1}},
		{high, -1, Scores{WrongUnmarked: 1}},
		{lost("8"), -1, Scores{WrongUnmarked: 1, Cleared: 1}},
	} {
		var got Scores
		got.add("n1", "7", &c.response, c.order, func() string { return "" })
		got.Example, got.Traces = "", ""
		if got != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

func TestAReturningNodeIsAccusedOnlyAfterItWasSeenAlive(t *testing.T) {
	o := observed{ready: true, aliveAt: map[string]bool{}}
	for i, m := range []api.Member{{}, {Alive: true}, {Alive: true, Phase: "stuck"}} {
		o.note("n1", false, m)
		if o.accused != (i == 2) {
			t.Errorf("after %+v: accused is %v", m, o.accused)
		}
	}
}

func TestTimelineKeepsTheTracesOfWrongScores(t *testing.T) {
	var s Sample
	long := strings.Repeat("batch ", 100)
	for i := range maxTraces + 1 {
		s.add("n1", "7", &api.Scores{}, -1, func() string { return fmt.Sprint(long, i) })
	}
	if got := strings.Count(s.String(), long); got != maxTraces {
		t.Errorf("%d traces, want %d:\n%s", got, maxTraces, s)
	}
}
