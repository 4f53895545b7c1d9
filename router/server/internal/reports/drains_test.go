package reports

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestDrainProgressSumsTheRoutersLatestReports(t *testing.T) {
	run(t, func(r *rig) {
		draining := func(conversations uint32, gradual bool) api.EngineReport {
			return api.EngineReport{Instance: "7", Out: api.OutDraining, Conversations: conversations, Gradual: gradual}
		}
		want := func(routers int, conversations uint64, gradual bool) {
			t.Helper()
			if e := r.Routing(false).Engines[0]; e.OutAt != routers || e.Conversations != conversations || e.Gradual != gradual {
				t.Errorf("got %+v, want %d conversations at %d routers, gradual: %v", e, conversations, routers, gradual)
			}
		}
		r.accept(r.report("a", draining(3, true)), r.report("b"))
		want(1, 3, true)
		r.accept(r.report("b", draining(4, false)))
		want(2, 7, true)
		r.accept(r.report("a", draining(1, false)))
		want(2, 5, false)
	})
}

// A router that has just started knows no pair of engines yet.
func TestRankIsASourceIfAnyRouterSaysSo(t *testing.T) {
	run(t, func(r *rig) {
		source := api.EngineReport{Instance: "7", Out: api.OutDraining, PullSource: true}
		noSource := api.EngineReport{Instance: "7", Out: api.OutDraining}
		r.accept(r.report("a", source), r.report("b", noSource))
		if !r.Routing(false).Engines[0].PullSource {
			t.Error("the later report hides that the rank is a source")
		}
		r.accept(r.report("a", noSource))
		if r.Routing(false).Engines[0].PullSource {
			t.Error("the rank remains a source")
		}
	})
}
