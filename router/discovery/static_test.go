package discovery

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing"
)

// fakeFleet is an index and any number of vLLM servers in memory.
type fakeFleet struct {
	mu               sync.Mutex
	workers          map[api.ID]api.Worker
	writes           int
	sources          map[string]string // by host; the default is one rank
	full             api.ID            // a worker for which the index has no memory
	calls            int               // to engines
	running, busiest int
}

func (f *fakeFleet) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fakeFleet) RoundTrip(r *http.Request) (*http.Response, error) {
	sources := `{"0":{"endpoint":"tcp://*:5557"}}`
	f.locked(func() {
		f.calls++
		f.running++
		f.busiest = max(f.busiest, f.running)
		if own, ok := f.sources[r.URL.Host]; ok {
			sources = own
		}
	})
	defer f.locked(func() { f.running-- })
	time.Sleep(time.Millisecond)
	w := httptest.NewRecorder()
	fmt.Fprint(w, map[string]string{
		"/kv_event_sources": sources, "/metrics": `vllm:cache_config_info{block_size="16"} 1`, "/v1/models": `{"data":[{"id":"m"}]}`,
	}[r.URL.Path])
	return w.Result(), nil
}

func (f *fakeFleet) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.URL.Path == "/workers" {
		tag := fmt.Sprint(f.writes)
		if w.Header().Set("ETag", tag); r.Header.Get("If-None-Match") == tag {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		_ = json.NewEncoder(w).Encode(slices.Collect(maps.Values(f.workers))) // fails only if the client is gone
		return
	}
	var rank client.Registration
	if err := json.NewDecoder(r.Body).Decode(&rank); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if rank.Instance == f.full {
		w.Header().Set(api.ExhaustedHeader, "true")
		http.Error(w, "no memory", http.StatusServiceUnavailable)
		return
	}
	f.writes++
	if r.URL.Path == "/unregister" {
		delete(f.workers, rank.Instance)
		return
	}
	if _, ok := f.workers[rank.Instance]; !ok {
		f.workers[rank.Instance] = api.Worker{Instance: rank.Instance, Model: rank.Model, Group: rank.Group, BlockSize: rank.BlockSize, Listeners: map[string]api.Listener{}}
	}
	f.workers[rank.Instance].Listeners[fmt.Sprint(rank.Rank)] = api.Listener{Registration: rank.Registration}
}

func TestStaticWorkFollowsChangesInALargeFleet(t *testing.T) {
	const engines = 2000
	f := &fakeFleet{workers: map[api.ID]api.Worker{}, sources: map[string]string{}}
	server := httptest.NewServer(f)
	defer server.Close()
	index, err := client.New(server.URL, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	cfg := StaticConfig{Group: "default", Poll: 20 * time.Millisecond}
	for i := range engines {
		cfg.URLs = append(cfg.URLs, &url.URL{Scheme: "http", Host: fmt.Sprint("e", i)})
	}
	s := NewStatic(cfg, index, slog.New(slog.DiscardHandler))
	s.transport = f
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	defer running.Wait()
	defer cancel()
	await := func(what string, done func() bool) {
		t.Helper()
		for ok, deadline := false, time.Now().Add(time.Minute); !ok; time.Sleep(cfg.Poll) {
			if f.locked(func() { ok = done() }); !ok && time.Now().After(deadline) {
				t.Fatalf("after a minute: not %s", what)
			}
		}
	}
	await("all loaded", func() bool {
		return !slices.ContainsFunc(s.Engines(), func(e routing.StaticEngine) bool { return e.Model == "" })
	})
	await("all registered", func() bool { return len(f.workers) == engines }) // that may outlast registerPatience
	f.locked(func() {
		if f.writes != engines || f.calls != 4*engines || f.busiest > maxDescribes {
			t.Errorf("%d registrations and %d requests to engines, %d at once", f.writes, f.calls, f.busiest)
		}
		f.writes++
		first := f.workers["e7"].Listeners["0"]
		first.CountCopies = true // as an operator may have registered it
		f.workers["e7"].Listeners["0"] = first
	})

	// A second rank is one more registration. Going back to one rank needs a new worker.
	for _, step := range []struct {
		sources       string
		ranks, writes int
	}{
		{`{"0":{"endpoint":"tcp://*:5557"},"1":{"endpoint":"tcp://*:5558"}}`, 2, 1},
		{`{"0":{"endpoint":"tcp://*:5557"}}`, 1, 2},
	} {
		before := 0
		f.locked(func() { f.sources["e7"], before, f.calls = step.sources, f.writes, 0 })
		s.Recheck("http://e7")
		await("registered again", func() bool { return len(f.workers["e7"].Listeners) == step.ranks })
		f.locked(func() {
			if f.writes-before != step.writes || f.calls > 10 || !f.workers["e7"].Listeners["0"].CountCopies {
				t.Errorf("%d ranks: %d writes, %d requests to engines, worker %+v", step.ranks, f.writes-before, f.calls, f.workers["e7"])
			}
		})
	}
}

func TestStaticEngineThatDoesNotFitHoldsUpNoOther(t *testing.T) {
	f := &fakeFleet{workers: map[api.ID]api.Worker{}, full: "a"}
	server := httptest.NewServer(f)
	defer server.Close()
	index, err := client.New(server.URL, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	urls := []*url.URL{{Scheme: "http", Host: "a"}, {Scheme: "http", Host: "b"}}
	s := NewStatic(StaticConfig{Group: "default", Poll: 20 * time.Millisecond, URLs: urls}, index, slog.New(slog.DiscardHandler))
	s.transport = f
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	defer running.Wait()
	defer cancel()
	for want := 1; want <= 2; want++ { // the second once there is memory
		for registered, deadline := 0, time.Now().Add(time.Minute); registered != want; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%d engines are registered, want %d", registered, want)
			}
			f.locked(func() { registered = len(f.workers) })
		}
		f.locked(func() { f.full = "" })
		s.Recheck("http://a")
	}
}
