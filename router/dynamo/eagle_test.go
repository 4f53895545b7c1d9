package dynamo

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// oneRankIndex is an index that holds one registration.
type oneRankIndex struct {
	mu      sync.Mutex
	workers []api.Worker
	changes []string
}

func (x *oneRankIndex) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x.mu.Lock()
	defer x.mu.Unlock()
	var response any = struct{}{}
	switch {
	case r.URL.Path == "/workers":
		response = x.workers
	case r.Method == http.MethodPost:
		var rank client.Registration
		_ = json.NewDecoder(r.Body).Decode(&rank) // the test checks the result
		x.changes = append(x.changes, fmt.Sprint(r.URL.Path, " ", rank.UntrackedGroups))
		listeners := map[string]api.Listener{"0": {Registration: rank.Registration}}
		x.workers = []api.Worker{{Instance: rank.Instance, Model: rank.Model, Group: rank.Group, BlockSize: rank.BlockSize, Listeners: listeners}}
	}
	_ = json.NewEncoder(w).Encode(response)
}

func TestEagleWorkerGetsItsDoubtInPlace(t *testing.T) {
	index := &oneRankIndex{workers: []api.Worker{}}
	server := httptest.NewServer(index)
	defer server.Close()
	control, err := client.NewWithOptions(server.URL, client.Options{Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer control.Close()

	rank := client.Registration{Instance: "1", Model: "m", Group: "ns/a", BlockSize: 16}
	rank.DynamoPublisher = 10
	rank.UntrackedGroups = true
	eagle := &fleet{ranks: []*rankSet{{{instance: "1"}: rank}}, inexact: "it uses EAGLE"}
	r := registrar{QueryServer: New(Config{Control: control, Serves: environment().Serves}, nil, slog.New(slog.DiscardHandler))}
	wantChanges := func(want ...string) {
		t.Helper()
		for range 3 {
			if _, err := r.reconcile(t.Context(), eagle, time.Now()); err != nil {
				t.Fatal(err)
			}
		}
		index.mu.Lock()
		defer index.mu.Unlock()
		if !slices.Equal(index.changes, want) {
			t.Fatalf("changes %q, want %q", index.changes, want)
		}
	}

	// An earlier release has stored the rank without the field.
	stored := api.Listener{Registration: rank.Registration}
	stored.UntrackedGroups = false
	index.workers = []api.Worker{{Instance: "1", Model: "m", Group: "ns/a", BlockSize: 16, Listeners: map[string]api.Listener{"0": stored}}}
	wantChanges("/register true")
}
