package dynamo

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func TestRestartedRankKeepsItsPlaceInAFullCluster(t *testing.T) {
	const waiting = 200
	rankOf := func(worker int, publisher uint64) client.Registration {
		r := client.Registration{Instance: api.ID(fmt.Sprint(worker)), Model: "m", Group: "a/b", BlockSize: 16}
		r.DynamoPublisher = publisher
		return r
	}
	old := rankOf(0, 1000)
	wanted := rankSet{}
	for worker := range 1 + waiting {
		rank := rankOf(worker, uint64(1+worker))
		wanted[rankKey{instance: rank.Instance}] = rank
	}

	var placeIsFree atomic.Bool
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var response any = struct{}{}
		switch r.URL.Path {
		case "/workers":
			listeners := map[string]api.Listener{"0": {Registration: old.Registration}}
			response = []api.Worker{{Instance: old.Instance, Model: old.Model, Group: old.Group, BlockSize: old.BlockSize, Listeners: listeners}}
		case "/unregister":
			placeIsFree.Store(true)
		case "/register":
			if !placeIsFree.Swap(false) {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}
		_ = json.NewEncoder(w).Encode(response)
	}))
	defer node.Close()
	control, err := client.NewWithOptions(node.URL, client.Options{Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer control.Close()

	q := &QueryServer{cfg: Config{Control: control, Serves: func(string) bool { return true }}}
	q.loads.Store(new(map[string]load))
	r := registrar{QueryServer: q, announced: map[uint64]bool{old.DynamoPublisher: true}}
	_, err = r.reconcile(t.Context(), &fleet{ranks: []*rankSet{&wanted}}, time.Now())
	restarted := rankKey{instance: old.Instance}
	if err == nil || len(r.have) != 1 || r.have[restarted].Registration != wanted[restarted] {
		t.Errorf("registered are %v, with the error %v; want the restarted rank and a refusal", r.have, err)
	}
}
