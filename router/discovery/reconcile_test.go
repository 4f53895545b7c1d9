package discovery

import (
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/workerfile"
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
		if len(got) != 2 || len(got[0]) != 1 || len(got[1]) != 1 || got[0][0].base.Instance != "ns/b" {
			t.Errorf("after the removal of %s, the order is %+v", removed, got)
		}
	}
}

func TestChangesOverlapWithinTheirStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const commit, rounds = 10 * time.Millisecond, 3
		var mu sync.Mutex
		began, last := time.Now(), map[string]time.Duration{}
		node := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			time.Sleep(commit)
			mu.Lock()
			defer mu.Unlock()
			last[r.URL.Path] = time.Since(began)
		})
		index, err := client.NewWithOptions("node", client.Options{Handler: node})
		if err != nil {
			t.Fatal(err)
		}
		defer index.Close()
		removals := make([]removal, rounds*workerfile.Concurrency)
		additions := make([]addition, len(removals))
		for i := range additions {
			removals[i].worker.Instance = api.ID(fmt.Sprint("ns/old", i))
			additions[i].ranks = []client.Registration{{Instance: api.ID(fmt.Sprint("ns/new", i))}}
		}
		d := &Discoverer{index: index, log: slog.New(slog.DiscardHandler)}
		if err := d.applyPlan(t.Context(), removals, additions); err != nil {
			t.Fatal(err)
		}
		if last["/unregister"] != rounds*commit || last["/register"] != 2*rounds*commit {
			t.Errorf("the last requests ended after %v, want %v for each stage", last, rounds*commit)
		}
	})
}
