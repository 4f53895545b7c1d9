package live

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// In a cluster, a stand-in stays joining, because no event ever arrives.
func TestStandInHasOnlyItsReasonAsARemark(t *testing.T) {
	l := api.Listener{Registration: api.Registration{Endpoint: api.UnindexedEndpoint + "a", UnindexedReason: "invalid ranks"}}
	l.Doubts = []api.Doubt{{Reason: "joining"}}
	if got := Remarks(l); len(got) != 1 || got[0] != "discovery cannot use this pod: invalid ranks" {
		t.Errorf("got %q", got)
	}
}
