package discovery

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func TestExtraRankMatchesOnlyOnARegisteredStream(t *testing.T) {
	first := api.Registration{Endpoint: "tcp://127.0.0.1:5557"}
	for endpoint, want := range map[string]bool{first.Endpoint: true, "tcp://127.0.0.1:5558": false} {
		w := api.Worker{Listeners: map[string]api.Listener{"0": {Registration: first}, "1": {Registration: api.Registration{Endpoint: endpoint}}}}
		if got := matches(w, []client.Registration{{Registration: first}}); got != want {
			t.Errorf("rank 1 at %s: matches = %v, want %v", endpoint, got, want)
		}
	}
}
