package match

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const blockSize = 4

var a, b, c = Address{"10.0.0.1", "8000"}, Address{"10.0.0.1", "8001"}, Address{"fd00::1", "80"}

// node is a fake node that gives every query the same compact scores.
type node struct {
	mu      sync.Mutex
	workers []api.Worker
	scores  api.RankScores
	status  int  // of queries; 0 = 200
	stalled bool // queries get no response
	full    bool // queries are refused
	token   string
	queries []client.Query
}

func worker(id, model string, urls ...string) api.Worker {
	w := api.Worker{Instance: api.ID(id), Model: model, Group: "default", BlockSize: blockSize, Listeners: map[string]api.Listener{}}
	for rank, url := range urls {
		w.Listeners[strconv.Itoa(rank)] = api.Listener{Registration: api.Registration{ServingURL: url}}
	}
	return w
}

// newNode has one rank each at a and b, and two at c.
func newNode() *node {
	return &node{
		workers: []api.Worker{worker("x", "m", "http://10.0.0.1:8000", "http://10.0.0.1:8001"), worker("y", "m", "http://[fd00::1]", "http://[fd00::1]")},
		scores: api.RankScores{
			Table: api.NewRankTable([]api.RankID{{Instance: "x"}, {Instance: "x", Rank: 1}, {Instance: "y"}, {Instance: "y", Rank: 1}}),
			Runs:  []api.Run{{First: 0, End: 1, Tiers: api.Tiers{GPU: 8, CPU: 28, Disk: 48}}, {First: 3, End: 4, Tiers: api.Tiers{GPU: 16, CPU: 16, Disk: 16}}},
		},
	}
}

func (n *node) change(do func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	do()
}

func (n *node) takeQueries() (queries []client.Query) {
	n.change(func() { queries, n.queries = n.queries, nil })
	return queries
}

func (n *node) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var q client.Query
	_ = json.NewDecoder(r.Body).Decode(&q) // the worker list has no body
	n.mu.Lock()
	if n.stalled && r.URL.Path == "/query" {
		n.mu.Unlock()
		<-r.Context().Done()
		return
	}
	defer n.mu.Unlock()
	switch {
	case n.token != "" && r.Header.Get("Authorization") != "Bearer "+n.token:
		w.WriteHeader(http.StatusUnauthorized)
	case r.URL.Path == "/workers":
		_ = json.NewEncoder(w).Encode(n.workers)
	case n.full:
		w.Header().Set(api.OverloadedHeader, "true")
		w.WriteHeader(http.StatusServiceUnavailable)
	case n.status != 0:
		w.WriteHeader(n.status)
	default:
		q.Uncounted = r.Header.Get(api.UncountedHeader) != ""
		n.queries = append(n.queries, q)
		known, _ := strconv.ParseUint(r.Header.Get(api.RankTableHeader), 10, 64)
		w.Header().Set("Content-Type", api.CompactScores)
		_, _ = w.Write(n.scores.AppendCompact(nil, known))
	}
}

// fixture is an index without background work: tests call refresh and probe.
type fixture struct {
	*Index
	t        *testing.T
	registry *prometheus.Registry
}

func serve(t *testing.T, n *node) Config {
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	cfg := Defaults()
	cfg.Server, cfg.Timeout, cfg.Credit = server.URL, Duration(maxTimeout), Duration(1<<50)
	return cfg
}

func open(t *testing.T, cfg Config) fixture {
	t.Helper()
	registry := prometheus.NewRegistry()
	x, err := newIndex(cfg, registry, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(x.client.Close)
	x.refresh(t.Context())
	return fixture{x, t, registry}
}

// expect checks a counter or gauge. The outcome is "" for a metric without labels.
func (f fixture) expect(name, outcome string, want float64) {
	f.t.Helper()
	families, err := f.registry.Gather()
	for _, family := range families {
		for _, m := range family.Metric {
			if family.GetName() == "kvcluster_llmd_"+name && (outcome == "" || m.Label[0].GetValue() == outcome) {
				if got := m.GetCounter().GetValue() + m.GetGauge().GetValue(); got != want {
					f.t.Errorf("%s %s is %v, want %v", name, outcome, got, want)
				}
				return
			}
		}
	}
	f.t.Errorf("no metric %s %s, error %v", name, outcome, err)
}

func prompt(tokens int) Prompt {
	p := Prompt{Tokens: make([]uint32, tokens)}
	for i := range p.Tokens {
		p.Tokens[i] = uint32(i)
	}
	return p
}

func request(tokens int) Request { return Request{Model: "m", Prompts: []Prompt{prompt(tokens)}} }

func (f fixture) match(r Request, candidates ...Address) *Result {
	return f.Match(f.t.Context(), r, candidates)
}
