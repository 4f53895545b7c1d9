package reports

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestModelsAreSummedOverRoutersUntilTheyAreTaken(t *testing.T) {
	run(t, func(r *rig) {
		send := func(router, group, model string) {
			report := r.report(router)
			report.Group = group
			report.Models = []api.ModelReport{{Model: model, PromptTokens: 100, OtherWorkerTokens: 20, UnscoredTokens: 3, ReportedPromptTokens: 50, UnpredictedTokens: 4, PulledTokens: 9}}
			r.accept(report, report)
		}
		send("p", "default", "a")
		send("e", "eu", "a")
		time.Sleep(3 * stepLength)
		send("q", "default", "a")
		send("q", "default", "b")
		key := func(model, group string) catalog.GroupKey { return catalog.GroupKey{Model: model, RoutingGroup: group} }
		once := ModelTokens{100, 20, 3, 50, 4, 9}
		for _, want := range []map[catalog.GroupKey]ModelTokens{
			{key("a", "default"): {200, 40, 6, 100, 8, 18}, key("a", "eu"): once, key("b", "default"): once},
			{},
		} {
			if got := r.TakeModels(); !maps.Equal(got, want) {
				r.Errorf("got %v, want %v", got, want)
			}
		}
	})
}

func TestModelsAreBoundedAndRefuseNoReport(t *testing.T) {
	run(t, func(r *rig) {
		send := func(format string, first, models int) {
			report := r.report("p")
			for i := range models {
				report.Models = append(report.Models, api.ModelReport{Model: fmt.Sprintf(format, first+i), PromptTokens: 1})
			}
			r.accept(report)
		}
		for i := range 20 {
			send("%4000d", 500*i, 500)
		}
		if n := len(r.TakeModels()); n == 0 || n*4000 > maxModelBytes {
			r.Errorf("%d models with long names", n)
		}
		send("%100d", 0, 2000)
		if n := len(r.TakeModels()); n != 2000 {
			r.Errorf("%d of 2000 models after the long ones were taken", n)
		}
	})
}
