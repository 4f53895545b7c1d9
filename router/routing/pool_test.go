package routing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func poolWorker(id api.ID, model string) api.Worker {
	return api.Worker{Instance: id, Model: model, Group: "default", Listeners: map[string]api.Listener{"0": {Status: "active", Type: api.TypePool}}}
}

func naming(w api.Worker, pool api.ID) api.Worker {
	l := w.Listeners["0"]
	l.Pool = pool
	w.Listeners = map[string]api.Listener{"0": l}
	return w
}

func inPool(tokens uint64) api.Score {
	return api.Score{CPU: tokens, Disk: tokens, DP: map[string]uint64{"0": 0}}
}

// startWithPool lists the pool p and the engines, each of which states a pool.
func (s *scenario) startWithPool(stated api.ID) {
	workers := []api.Worker{poolWorker("p", "m")}
	for i, e := range s.engines {
		w := naming(routingtest.Worker(fmt.Sprint("e", i), "default", e.URL), stated)
		w.BlockSize = s.blockSize
		workers = append(workers, w)
	}
	s.index.List(workers...)
	s.frontEnd = s.launch(s.T, routingtest.Config(s.index))
	s.await(fmt.Sprintf("ranks %d\n", len(s.engines)))
	s.await("engines_without_models 0\n")
}

func TestPoolCreditFollowsReportedHits(t *testing.T) {
	const unreported = -1
	for _, c := range []struct {
		name      string
		stated    api.ID
		marked    bool
		reports   []int
		predicted string
	}{
		{"it loads", "", false, []int{2048, 2048, 2048}, "[2048 2048 2048]"},
		{"one load fails", "", false, []int{2048, 2048, 0, 2048}, "[2048 2048 2048 2048]"},
		{"it does not load", "", false, []int{0, 0, 0}, "[2048 0 0]"},
		{"it names the pool, and does not load", "p", false, []int{0, 0}, "[2048 0]"},
		{"it begins to load", "", false, []int{0, 2048, 2048}, "[2048 0 2048]"},
		{"it stops loading", "", false, []int{2048, 0, 0, 0, 0, 0}, "[2048 2048 2048 2048 2048 0]"},
		{"it reports nothing", "", false, []int{unreported, unreported}, "[2048 0]"},
		{"it names the pool, and reports nothing", "p", false, []int{unreported, unreported}, "[2048 2048]"},
		{"only some clients ask for usage", "", false, []int{unreported, 2048, unreported, unreported}, "[2048 0 2048 2048]"},
		{"marked scores refute nothing", "p", true, []int{0, 0}, "[2048 2048]"},
		{"marked scores confirm nothing", "", true, []int{2048, 2048}, "[2048 0]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.engines = s.engines[:1]
				s.index.Reply("/query", string(checked(json.Marshal(api.Scores{Instances: map[string]api.Score{"p": inPool(2048)}, Stale: c.marked}))))
				s.startWithPool(c.stated)
				var predicted []string
				for i, cached := range c.reports {
					usage := fmt.Sprintf(`{"usage":{"prompt_tokens_details":{"cached_tokens":%d}}}`, cached)
					if cached == unreported {
						usage = `{"choices":[]}`
					}
					s.engines[0].Reply(request.CompletionsPath, usage)
					predicted = append(predicted, s.complete(tokenPrompt(i, 2100)).Header.Get(predictedHeader))
					s.wantMetrics("unannounced_cached_tokens_total 0")
				}
				if got := fmt.Sprint(predicted); got != c.predicted {
					s.Errorf("predicted %s, want %s", got, c.predicted)
				}
				if query, _ := s.index.Last("/query"); strings.Contains(query, "top_k") || strings.Contains(query, "candidates") {
					s.Errorf("the query could drop the pool's entry: %.100s", query)
				}
			})
		})
	}
}

func TestEngineWithoutAPoolGainsNothingFromIt(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.index.Reply("/query", string(checked(json.Marshal(api.Scores{Instances: map[string]api.Score{"p": inPool(2048)}}))))
		for _, e := range s.engines {
			e.Reply(request.CompletionsPath, `{"usage":{"prompt_tokens_details":{"cached_tokens":1024}}}`)
		}
		s.startWithPool(api.NoPool)
		s.complete(tokenPrompt(0, 2100))
		s.wantMetrics("best_cached_tokens_total 1024", `predicted_cached_tokens_total{reported="true"} 0`, "unannounced_cached_tokens_total 1024")
	})
}

func TestEachModelOfANameHasItsOwnPool(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.index.Handle("/query", func(w http.ResponseWriter, r *http.Request) {
			var q client.Query
			_ = json.NewDecoder(r.Body).Decode(&q) // the scores would be wrong
			scores := api.Scores{Instances: map[string]api.Score{}}
			if q.Model == "green" && q.Tokens[0] == 7 {
				scores.Instances["p"] = inPool(2048)
			}
			_ = json.NewEncoder(w).Encode(scores)
		})
		u := startUpgrade(s, [2]int{4096, 4096})
		s.engines[3].Reply(request.CompletionsPath, `{"usage":{"prompt_tokens_details":{"cached_tokens":2048}}}`)
		s.index.List(u.workers[0], u.workers[1], naming(u.workers[3], "p"), poolWorker("p", "blue"), poolWorker("p", "green"))
		s.await("ranks 3\n")
		res := s.complete(strings.Replace(tokenPrompt(7, 2100), `"m"`, `"prod"`, 1))
		s.wantWorker(res, "e3/0")
		if got := res.Header.Get(predictedHeader); got != "2048" {
			s.Errorf("%s tokens are predicted", got)
		}
	})
}

// poolOfAll adds a pool that holds whatever any engine holds. If partial, the engines' scores are missing.
func (s *chatSite) poolOfAll(partial *bool) {
	query := func(w http.ResponseWriter, r *http.Request) {
		var q client.Query
		_ = json.NewDecoder(r.Body).Decode(&q) // the scores would be wrong
		s.mu.Lock()
		defer s.mu.Unlock()
		scores := api.Scores{Instances: map[string]api.Score{}, Partial: *partial}
		for i := range s.caches {
			n := uint64(s.cached(i, chainOf(q)))
			if n > scores.Instances["p"].Disk {
				scores.Instances["p"] = inPool(n)
			}
			if n > 0 && !*partial {
				scores.Instances[fmt.Sprint("e", i)] = api.Score{GPU: n, CPU: n, Disk: n, DP: map[string]uint64{"0": n}}
			}
		}
		_ = json.NewEncoder(w).Encode(scores)
	}
	s.index.Handle("/query", query)
	s.index.Handle("/query_by_hash", query)
}

func TestConversationStaysOnAnIdleEngineBesideAPool(t *testing.T) {
	runChats(t, func(s *chatSite) {
		partial := false
		s.poolOfAll(&partial)
		s.startWithPool("p")
		s.teach(request.ChatPath)
		c := &chat{tokens: 1000}
		s.wantBases(c, "cache", "prefix", "prefix")
		s.locked(func() { partial = true })
		s.wantBases(c, "partial", "partial", "partial")
	})
}
