package live

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestDeploymentsShowWhoServes(t *testing.T) {
	serving := api.DeploymentRole{Role: "serving", StartedAsShadow: true}
	queried := serving
	queried.LastServedAgeMs = new(uint64(61_500))
	now := &Snapshot{
		Routing: &api.Routing{RoutingSummary: api.RoutingSummary{Routers: []api.Router{{Name: "a", Kind: api.KindDynamo}}}},
		Deployments: []api.Deployment{
			{
				DeploymentState: api.DeploymentState{Name: "mail", ServedBy: api.ServedByKVCluster, Fallback: api.FallbackAlive},
				QueryServers:    []api.QueryServer{{Name: "a", DeploymentRole: queried}, {Name: "b", DeploymentRole: serving}},
			},
			{DeploymentState: api.DeploymentState{Name: "shop\x1b", ServedBy: api.ServedByNone, Failure: "stopped"}},
		},
	}
	var b strings.Builder
	if err := Table(&b, "", nil, now, 0); err != nil {
		t.Fatal(err)
	}
	words := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{"none - none - FAILING mail kvcluster alive 2 serving 1m1s ago, - no known fault", "serving (--shadow)"} {
		if !strings.Contains(words, want) || strings.Contains(words, "\x1b") {
			t.Errorf("want %q in:\n%s", want, &b)
		}
	}
}
