package routing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// poolSite is a node, a master, two mock engines that write to it, and a front end. No engine names the pool.
type poolSite struct {
	scenario
	nodes  *client.Client
	master *master
	loads  bool // the engines load from the pool

	arrived chan string   // the worker of each request with the header Hold
	release chan struct{} // lets them end
}

type poolPrompt struct {
	Model  string   `json:"model"`
	Prompt []uint32 `json:"prompt"`
	Salt   string   `json:"cache_salt,omitempty"`
}

func (p poolPrompt) body() string {
	p.Model = "m"
	return string(checked(json.Marshal(p)))
}

func startPoolSite(t *testing.T, launch startFunc, loads bool) *poolSite {
	address := startNode(t)
	s := &poolSite{loads: loads, arrived: make(chan string), release: make(chan struct{})}
	s.nodes = checked(client.New(address, routingtest.Timeout))
	t.Cleanup(s.nodes.Close)
	startEngines(t, address, 2, mockengine.Config{Model: "m", DecodeRate: 10_000, PrefillRate: 10_000_000}, s.front)
	s.master = startMaster(t, address, "pool")
	cfg := routing.Defaults(address)
	cfg.PublicRouting = true // an engine's first response has a prediction too
	cfg.IndexTimeout = routingtest.Timeout
	cfg.ProbeInterval = routingtest.Timeout
	cfg.ProbeTimeout = routingtest.Timeout
	s.frontEnd = launch(t, cfg)
	s.await("ranks 2\n")
	s.await("engines_without_models 0\n")
	routingtest.Await(t, `"active":3`, func() string { _, text := s.fetch("http://"+address+"/status", ""); return text })
	return s
}

func (s *poolSite) front(i int, engine *mockengine.Server) http.Handler {
	return rewriteResponses(engine, func(w http.ResponseWriter, r *http.Request, body string, prompt, cached int) {
		var p poolPrompt
		_ = json.Unmarshal([]byte(body), &p) // the engine has accepted it
		if pooled := s.master.put(p.Prompt, p.Salt); s.loads {
			cached = max(cached, pooled)
		}
		if r.Header.Get("Hold") != "" {
			s.arrived <- fmt.Sprint("e", i+1)
			<-s.release
		}
		// Without a count of output tokens the router learns no speed, so the machine's speed changes no decision.
		fmt.Fprintf(w, `{"usage":{"prompt_tokens":%d,"prompt_tokens_details":{"cached_tokens":%d}}}`, prompt, cached)
	})
}

// awaitScore waits until the index credits a worker with all whole blocks of a prompt.
func (s *poolSite) awaitScore(worker string, p poolPrompt) {
	s.Helper()
	routingtest.Await(s.T, fmt.Sprintf("<%d>", len(p.Prompt)/masterBlock*masterBlock), func() string {
		scores := checked(s.nodes.Query(s.Context(), client.Query{Model: "m", Tokens: p.Prompt, Salt: p.Salt}))
		return fmt.Sprintf("<%d>", scores.Instances[worker].Longest)
	})
}

// onlyInPool returns a new prompt of 2,049 tokens that only the pool holds.
func (s *poolSite) onlyInPool(id int, salt string) poolPrompt {
	p := poolPrompt{Prompt: consecutive(10_000*id, 2049), Salt: salt}
	s.master.put(p.Prompt, salt)
	s.awaitScore("pool", p)
	return p
}

// send returns when the router has accounted for the response.
func (s *poolSite) send(p poolPrompt) (worker string, predicted int) {
	res := s.complete(p.body())
	s.await("requests_in_flight 0\n")
	return res.Header.Get(workerHeader), checked(strconv.Atoi(res.Header.Get(predictedHeader)))
}

// leavesBusyEngine reports whether one of a long conversation's next turns moves, while none of them ends.
func (s *poolSite) leavesBusyEngine() bool {
	const tokens, turns = 32_020, 11
	first := poolPrompt{Prompt: consecutive(1_000_000, tokens)}
	home, _ := s.send(first)
	s.awaitScore(home, first)
	s.awaitScore("pool", first)
	var open sync.WaitGroup
	defer open.Wait()
	defer close(s.release)
	for turn := range turns {
		next := poolPrompt{Prompt: consecutive(1_000_000, tokens+1+turn)}
		open.Go(func() { s.post(request.CompletionsPath, next.body(), "Hold", "true") })
		if <-s.arrived != home {
			return true
		}
	}
	return false
}

func (s *scenario) wantMetrics(lines ...string) {
	s.Helper()
	s.await("requests_in_flight 0\n")
	text := s.metrics()
	for _, line := range lines {
		if !strings.Contains(text, "kvcluster_proxy_"+line+"\n") {
			name, _, _ := strings.Cut(line, " ")
			_, rest, _ := strings.Cut(text, "\nkvcluster_proxy_"+name+" ")
			got, _, _ := strings.Cut(rest, "\n")
			s.Errorf("got %s, want %s", got, line)
		}
	}
}

func TestEnginesAreCreditedWithWhatOnlyThePoolHolds(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, launch startFunc) {
		s := startPoolSite(t, launch, true)
		var workers []string
		for id := range 6 {
			worker, predicted := s.send(s.onlyInPool(id, ""))
			workers = append(workers, worker)
			if predicted != 2048 {
				t.Errorf("%s is predicted to hit %d tokens, want 2048", worker, predicted)
			}
		}
		if !slices.Contains(workers, "e1") || !slices.Contains(workers, "e2") {
			t.Errorf("the prompts went to %v", workers)
		}
		foreign := s.onlyInPool(7, "")
		foreign.Salt = "tenant"
		if _, predicted := s.send(foreign); predicted != 0 {
			t.Errorf("%d tokens are predicted under another salt", predicted)
		}
		hits := 6 * 2048
		s.wantMetrics(
			fmt.Sprint("best_cached_tokens_total ", hits),
			fmt.Sprint(`predicted_cached_tokens_total{reported="true"} `, hits),
			fmt.Sprint("actual_cached_tokens_total ", hits),
			fmt.Sprint(`model_actual_cached_tokens_total{model="m",tier="pool"} `, hits),
			"unannounced_cached_tokens_total 0",
		)
		if !s.leavesBusyEngine() {
			t.Error("the conversation stays on a busy engine")
		}
	})
}

func TestEnginesThatDoNotLoadLoseThePoolsCredit(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, launch startFunc) {
		s := startPoolSite(t, launch, false)
		missed := map[string]bool{}
		for id := range 6 {
			worker, predicted := s.send(s.onlyInPool(id, ""))
			if credited := predicted > 0; credited == missed[worker] {
				t.Errorf("%s is predicted to hit %d tokens; it has missed before: %v", worker, predicted, missed[worker])
			}
			missed[worker] = true
		}
		if s.leavesBusyEngine() {
			t.Error("the conversation left for an engine that must compute it again")
		}
	})
}
