package routing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// poolScenario has one engine that serves requests, and the pools p and q.
type poolScenario struct {
	*scenario
	lists, prompts int
	doubts         []api.Doubt // in the scores
}

func runPoolScenario(t *testing.T, stated api.ID, run func(*poolScenario)) {
	runScenario(t, func(s *scenario) {
		s.engines = s.engines[:1]
		s.startWithPool(stated)
		run(&poolScenario{scenario: s})
	})
}

// relist returns when the router has read the list. One more drained worker shows that.
func (s *poolScenario) relist(stated api.ID, pools ...api.Worker) {
	workers := append(slices.Clone(pools), naming(routingtest.Worker("e0", "default", s.engines[0].URL), stated))
	s.lists++
	for i := range s.lists {
		w := routingtest.Worker(fmt.Sprint("drained", i), "default", s.engines[0].URL)
		w.Draining = true
		workers = append(workers, w)
	}
	s.index.List(workers...)
	s.await(fmt.Sprintf("ranks %d\n", 1+s.lists))
}

// wantPrediction sends a new prompt, of which each pool holds pooled tokens and the engine hits cached ones.
func (s *poolScenario) wantPrediction(pooled uint64, cached, want int) {
	s.Helper()
	scores := api.Scores{Instances: map[string]api.Score{"p": inPool(pooled), "q": inPool(pooled)}, Doubts: s.doubts}
	s.index.Reply("/query", string(checked(json.Marshal(scores))))
	s.engines[0].Reply(request.CompletionsPath, fmt.Sprintf(`{"usage":{"prompt_tokens_details":{"cached_tokens":%d}}}`, cached))
	s.prompts++
	if got := s.complete(tokenPrompt(s.prompts, 2100)).Header.Get(predictedHeader); got != fmt.Sprint(want) {
		s.Errorf("prompt %d: %s tokens are predicted, want %d", s.prompts, got, want)
	}
	s.await("requests_in_flight 0\n")
}

func TestMissesInOnePoolDoNotCountAgainstTheNext(t *testing.T) {
	for name, stated := range map[string][2]api.ID{"named": {"p", "q"}, "presumed": {}} {
		t.Run(name, func(t *testing.T) {
			runPoolScenario(t, stated[0], func(s *poolScenario) {
				s.wantPrediction(2048, 0, 2048)
				s.wantPrediction(2048, 0, 0)
				s.relist(stated[1], poolWorker("q", "m"))
				s.wantPrediction(2048, 2048, 2048)
			})
		})
	}
}

func TestEvictionsInAPoolCostNoCredit(t *testing.T) {
	evictions := []api.Doubt{{Reason: "pool_evictions", TooHigh: true, Instances: []string{"p"}}}
	for _, c := range []struct {
		name    string
		hits    int
		doubts  []api.Doubt
		excused int // misses in a row
	}{
		{"the engine has loaded before", 1, nil, 3},
		{"the pool is in doubt", 0, evictions, 3},
		{"both", 1, evictions, 15},
	} {
		t.Run(c.name, func(t *testing.T) {
			runPoolScenario(t, "p", func(s *poolScenario) {
				s.doubts = c.doubts
				for range c.hits {
					s.wantPrediction(2048, 2048, 2048)
				}
				for range c.excused + 1 {
					s.wantPrediction(2048, 0, 2048)
				}
				s.wantPrediction(2048, 0, 0)
			})
		})
	}
}

// The index keeps the score of a dead master for a while. Engines miss even before it notices the death.
func TestPoolGivesNoCreditWhileItsMasterIsDead(t *testing.T) {
	dead := poolWorker("p", "m")
	dead.Listeners["0"] = api.Listener{Status: "pending", LastError: "connection refused", Type: api.TypePool}
	for name, stated := range map[string]api.ID{"named": "p", "presumed": ""} {
		t.Run(name, func(t *testing.T) {
			runPoolScenario(t, stated, func(s *poolScenario) {
				s.relist(stated, dead)
				s.wantPrediction(2048, 0, 0)
				s.relist(stated, poolWorker("p", "m"))
				s.wantPrediction(2048, 0, 2048)
				s.relist(stated, dead)
				s.relist(stated, poolWorker("p", "m"))
				s.wantPrediction(2048, 2048, 2048)
			})
		})
	}
}

// A pool scores too low until its hashes are resolved, and no mark says so.
func TestLowScoreOfAPoolIsNoUnannouncedHit(t *testing.T) {
	for _, c := range []struct {
		name        string
		stated      api.ID
		earlierHits []int // of prompts that the pool's score covers
		unannounced int
	}{
		{"the engine names the pool", "p", nil, 0},
		{"it has loaded from the pool", "", []int{2048}, 0},
		{"it is only presumed to load", "", nil, 2048},
		{"it names the pool, and does not load", "p", []int{0}, 2048},
	} {
		t.Run(c.name, func(t *testing.T) {
			runPoolScenario(t, c.stated, func(s *poolScenario) {
				for _, cached := range c.earlierHits {
					s.wantPrediction(2048, cached, 2048)
				}
				s.wantPrediction(0, 2048, 0)
				s.wantMetrics(fmt.Sprint("unannounced_cached_tokens_total ", c.unannounced))
			})
		})
	}
}

// SGLang ignores truncate_prompt_tokens, so the scores of a vLLM's tokens say nothing about its own cache.
func TestPresumptionEndsIfResponsesCannotBeComparedWithScores(t *testing.T) {
	runScenario(t, func(s *scenario) {
		e := s.engines[0]
		e.Reply(routing.ModelsPath, sglangModels)
		e.Reply(request.CompletionsPath, `{"usage":{"prompt_tokens_details":{"cached_tokens":0}}}`)
		short := s.engines[1] // it gets no request
		short.Reply(routing.ModelsPath, `{"data":[{"id":"m","owned_by":"vllm","max_model_len":64}]}`)
		s.index.Reply("/query", string(checked(json.Marshal(api.Scores{Instances: map[string]api.Score{"p": inPool(2048)}}))))
		s.index.List(poolWorker("p", "m"), routingtest.Worker("e0", "default", e.URL, e.URL), routingtest.Worker("e1", "default", short.URL))
		s.frontEnd = s.launch(s.T, routingtest.Config(s.index))
		s.await("ranks 3\n")
		s.await("engines_without_models 0\n")
		tried := map[string]bool{}
		for i := 0; len(tried) < 2 && i < 20; i++ {
			res := s.complete(strings.Replace(tokenPrompt(i, 2100), "{", `{"truncate_prompt_tokens":3000,`, 1))
			if res.Header[predictedHeader] != nil {
				s.Fatal(res.Header)
			}
			tried[res.Header.Get("X-Kvcluster-Rank")] = true
			s.await("requests_in_flight 0\n")
		}
		if got := s.complete(tokenPrompt(99, 2100)).Header.Get(predictedHeader); got != "0" {
			s.Errorf("%s tokens are predicted after requests to the ranks %v", got, tried)
		}
	})
}

func TestLostCreditIsReported(t *testing.T) {
	t.Parallel()
	runScenario(t, func(s *scenario) {
		s.index.Reply(reportPath, "{}")
		s.engines = s.engines[:1]
		s.startWithPool("p")
		(&poolScenario{scenario: s}).wantPrediction(2048, 0, 2048)
		routingtest.Await(s.T, `"doubt":"pool_unused"`, func() string { report, _ := s.index.Last(reportPath); return report })
	})
}

const reportPath = "/routing/report"

// awaitSilentTier waits for a report with or without that doubt.
func (s *poolScenario) awaitSilentTier(want bool) {
	s.Helper()
	routingtest.Await(s.T, fmt.Sprint(want), func() string {
		report, _ := s.index.Last(reportPath)
		return fmt.Sprint(strings.Contains(report, api.DoubtSilentTier))
	})
}

func (s *poolScenario) showSilentTier() {
	s.Helper()
	s.index.Reply(reportPath, "{}")
	for range 3 {
		s.wantPrediction(0, 2048, 0)
	}
	s.awaitSilentTier(true)
}

func TestSilentTierEndsOnceAPoolExplainsIt(t *testing.T) {
	t.Parallel()
	for name, explain := range map[string]func(*poolScenario){
		"the engine names the pool": func(s *poolScenario) { s.relist("p", poolWorker("p", "m")) },
		"it is seen to load from it": func(s *poolScenario) {
			for range 30 {
				s.wantPrediction(2048, 2048, 2048)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runPoolScenario(t, "", func(s *poolScenario) {
				s.showSilentTier()
				explain(s)
				s.awaitSilentTier(false)
			})
		})
	}
}

func TestSilentTierEndsWithTheEngine(t *testing.T) {
	t.Parallel()
	runScenario(t, func(base *scenario) {
		s := &poolScenario{scenario: base}
		s.engines = s.engines[:1]
		s.start(1, func(cfg *routing.Config) { cfg.ProbeInterval = 20 * time.Millisecond })
		s.showSilentTier()
		s.engines[0].Fail("/health", http.StatusServiceUnavailable)
		routingtest.Await(s.T, `"out":`, func() string { report, _ := s.index.Last(reportPath); return report })
		s.engines[0].Reply("/health", "")
		s.awaitSilentTier(false)
	})
}
