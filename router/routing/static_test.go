package routing

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

func TestStaticEnginesAreMergedIntoTheWorkers(t *testing.T) {
	worker := func(id, model, url, fault string) api.Worker {
		l := api.Listener{Status: "pending", LastError: fault, Registration: api.Registration{ServingURL: url}}
		return api.Worker{Instance: api.ID(id), Model: model, Group: "g", Listeners: map[string]api.Listener{"0": l}}
	}
	workers := []api.Worker{
		worker("other", "m", "http://other", "refused"), worker("ok", "m", "http://ok", ""), worker("7", "alias", "http://named", ""),
		worker("cut", "m", "http://cut", "refused"), worker("loading", "m", "http://loading", ""), worker("changed", "old", "http://changed", ""),
	}
	var static []StaticEngine
	for _, name := range []string{"ok", "named", "cut", "changed", "unlisted"} {
		static = append(static, StaticEngine{ID: api.ID(name), URL: "http://" + name, Model: "m"})
	}
	static = append(static, StaticEngine{ID: "loading", URL: "http://loading"})
	var got []string
	for _, r := range new(fleet.Fleet).Next(withStatic(workers, static, "g", nil), "g", coreWithRanks(t, 0).newEngine).All {
		got = append(got, fmt.Sprintf("%s %s %v %s", r.Worker, r.Model, r.Unindexed, r.StreamErr))
	}
	want := []string{"other m true refused", "ok m false ", "7 alias false ", "cut m true refused", "changed m true ", "unlisted m true "}
	if !slices.Equal(got, want) || workers[3].Listeners["0"].Status != "pending" {
		t.Errorf("got  %q\nwant %q, and the input unchanged", got, want)
	}
}

// All indexed ranks cache most of every prompt, and no request ends.
func TestUnindexedRankGetsItsShareOfTheLoad(t *testing.T) {
	const requests = 400
	for name, conversation := range map[string]func(int) uint64{
		"many conversations": func(i int) uint64 { return uint64(i+1) * 0x9e3779b97f4a7c15 },
		"three popular ones": func(i int) uint64 { return uint64(i%3 + 1) },
	} {
		c := coreWithRanks(t, 4)
		n := 0
		f := c.fleet.Load()
		f.All[3].Unindexed = true
		for i, id := range []string{"a", "b", "c", "d"} {
			f.All[i].ID = policy.RankID(id, 0)
		}
		known := scoresOf(f, 3, 900)
		for i := range requests {
			r := &Route{core: c, scored: scoring.Result{Scores: known, Basis: scoring.Cache}, request: scheduler.Request{Credits: known.Credits, Prompt: &policy.Prompt{Tokens: 1000}, Mixed: conversation(i)}}
			a := r.bookOn(f.All)
			if a.target.Unindexed != (a.predicted.Basis == scoring.NoEvents) || a.target.Unindexed != (a.predicted.Tokens < 0) || a.target.Unindexed != a.booking.Unscored {
				t.Fatalf("%s: %s has basis %s, prediction %d and %+v", name, a.target.Worker, a.predicted.Basis, a.predicted.Tokens, a.booking)
			}
			if a.target.Unindexed {
				n++
			}
		}
		if n < requests/8 || n > requests/3 {
			t.Errorf("%s: the unindexed rank has %d of %d requests", name, n, requests)
		}
	}
}
