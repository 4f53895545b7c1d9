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

func TestChangedServerIsRegisteredBeforeNewOnes(t *testing.T) {
	var waiting, changed addition
	waiting.base.Instance = "ns/a"
	changed.base.Instance = "ns/b"
	for _, removed := range []api.ID{"ns/b", "ns/b" + standInSuffix} {
		got := replacementsFirst([]addition{waiting, changed}, []removal{{worker: api.Worker{Instance: removed}}})
		if len(got) != 2 || got[0].base.Instance != "ns/b" {
			t.Errorf("after the removal of %s, the order is %+v", removed, got)
		}
	}
}
