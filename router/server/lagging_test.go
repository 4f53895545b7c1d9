package server

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestALaggingNodeProtectsAWorkerThatGetsPrompts(t *testing.T) {
	engine := catalog.Registration{
		Worker: "e", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 4, Endpoint: "tcp://e:5557", ServingURL: "http://e:8000",
	}
	for route, body := range map[string]string{
		"/register":   `{"instance_id":"e","dp_rank":1,"model_name":"m","block_size":4,"endpoint":"tcp://other:5557"}`,
		"/unregister": `{"instance_id":"e","model_name":"m"}`,
		"/drain":      `{"instance_id":"e"}`,
		"/undrain":    `{"instance_id":"e"}`,
	} {
		for role, refused := range map[auth.Role]bool{auth.Register: true, auth.Route: false} {
			f, _ := guarded(t, closedAccess(newKey))
			f.fake.unapplied = []catalog.Registration{engine}
			got := f.do("POST", route, "application/json", body, "Authorization", "Bearer "+auth.Token(newKey, role))
			if (got.status == 403) != refused {
				t.Errorf("%s with the role %v: HTTP %d %s", route, role, got.status, got.body)
			}
		}
	}
}
