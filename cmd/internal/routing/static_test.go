package routing

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/router/api"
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
		static = append(static, StaticEngine{api.ID(name), "http://" + name, "m"})
	}
	static = append(static, StaticEngine{ID: "loading", URL: "http://loading"})
	var got []string
	for _, r := range new(fleet).next(withStatic(workers, static, "g"), "g", true).all {
		got = append(got, fmt.Sprintf("%s %s %v %s", r.worker, r.model, r.unindexed, r.streamErr))
	}
	want := []string{"other m false refused", "ok m false ", "7 alias false ", "cut m true ", "changed m true ", "unlisted m true "}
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
		c, err := New(Defaults("index"), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		var static []StaticEngine
		for _, id := range []string{"a", "b", "c", "d"} {
			static = append(static, StaticEngine{api.ID(id), "http://" + id, "m"})
		}
		f := new(fleet).next(withStatic(nil, static, "g"), "g", true)
		table := &api.RankTable{}
		for i, target := range f.all {
			target.state, target.unindexed = new(rankState), i == 3
			table.Ranks = append(table.Ranks, api.RankID{Instance: api.ID(target.worker)})
		}
		known := scores{f.numbering("m", table), []api.Run{{End: 3, Tiers: api.Tiers{GPU: 900, CPU: 900, Disk: 900}}}}
		for i := range requests {
			r := &Route{core: c, scores: known, prompt: &policy.Prompt{Tokens: 1000}, mixed: &mixedRoute{conversation(i), basisCache}}
			a := r.bookLocked(f.all)
			if a.target.unindexed != (r.basis == basisNoEvents) || a.target.unindexed != (a.predicted < 0) || a.target.unindexed && !r.prompt.Unscored {
				t.Fatalf("%s: %s has basis %s, prediction %d and %+v", name, a.target.worker, r.basis, a.predicted, r.prompt)
			}
		}
		if n := f.all[3].engine.requests; n < requests/8 || n > requests/3 {
			t.Errorf("%s: the unindexed rank has %d of %d requests", name, n, requests)
		}
	}
}
