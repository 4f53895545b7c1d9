package routing_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// scenario is a front end for the workers e0, e1 and so on.
type scenario struct {
	frontEnd
	launch    startFunc
	index     *routingtest.Fake
	engines   []*routingtest.Fake
	blockSize uint32
	// prefixSteps replace the block size as the api.Worker.PrefixStep of some engines.
	prefixSteps map[int]uint32
}

func runScenario(t *testing.T, run func(*scenario)) {
	throughBothFrontEnds(t, func(t *testing.T, launch startFunc) {
		s := &scenario{frontEnd: frontEnd{T: t}, launch: launch, index: routingtest.NewFake(t)}
		for range 3 {
			s.engines = append(s.engines, routingtest.NewEngine(t))
		}
		s.index.Reply("/query", `{"instances":{}}`)
		run(s)
	})
}

// start registers the engines, each with a number of ranks, and returns when their models are known.
func (s *scenario) start(ranks int, options ...func(*routing.Config)) {
	var workers []api.Worker
	for i, e := range s.engines {
		workers = append(workers, routingtest.Worker(fmt.Sprint("e", i), "default", strings.Fields(strings.Repeat(e.URL+" ", ranks))...))
		workers[i].BlockSize = s.blockSize
		workers[i].PrefixStep = s.blockSize
		if step, ok := s.prefixSteps[i]; ok {
			workers[i].PrefixStep = step
		}
	}
	s.index.List(workers...)
	cfg := routingtest.Config(s.index)
	for _, option := range options {
		option(&cfg)
	}
	s.frontEnd = s.launch(s.T, cfg)
	s.await(fmt.Sprintf("ranks %d\n", ranks*len(s.engines)))
	s.await("engines_without_models 0\n")
}

func (s *scenario) await(metric string) {
	s.Helper()
	routingtest.Await(s.T, "kvcluster_proxy_"+metric, s.metrics)
}

// credit makes the index report device tokens on rank 0 of one worker.
func (s *scenario) credit(worker string, tokens int) {
	s.index.Reply("/query", fmt.Sprintf(`{"instances":{%q:{"gpu":%[2]d,"cpu":%[2]d,"disk":%[2]d,"dp":{"0":%[2]d}}}}`, worker, tokens))
}

func tokenPrompt(first, tokens int) string {
	return fmt.Sprintf(`{"model":"m","stream":true,"prompt":[%d%s]}`, first, strings.Repeat(",1", tokens-1))
}

// complete sends a completion and reads the response.
func (s *scenario) complete(body string) *http.Response {
	res, _ := s.post(request.CompletionsPath, body)
	return res
}

func (s *scenario) wantWorker(res *http.Response, want string) {
	s.Helper()
	if got := res.Header.Get("X-Kvcluster-Worker") + "/" + res.Header.Get("X-Kvcluster-Rank"); got != want {
		s.Errorf("status %d from %s, want %s", res.StatusCode, got, want)
	}
}

func (s *scenario) wantNoEjection() {
	s.Helper()
	s.await("requests_in_flight 0\n")
	if text := s.metrics(); strings.Contains(text, "rank_out{") {
		s.Errorf("a rank is out of service:\n%s", text)
	}
}

func TestPromptsGoOnlyWhereTheyFit(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines[0].Reply("/v1/models", `{"data":[{"id":"m","max_model_len":2048}]}`)
		s.start(1)
		for i := range 20 {
			s.complete(tokenPrompt(i, 3000))
		}
		s.complete(`{"model":"m","prompt":[1,2],"max_tokens":2047}`)
		s.complete(tokenPrompt(0, 5000)) // no context holds it, so an engine with the longest answers
		if n := s.engines[0].Count(request.CompletionsPath); n != 0 {
			s.Errorf("the short context got %d requests", n)
		}
		s.wantWorker(s.complete(tokenPrompt(99, 2047)), "e0/0")
	})
}

// The other engines keep their requests open, so the rejecting one always has the least load.
func TestRejectingRankGetsAtMostItsShare(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines[0].Fail(request.CompletionsPath, http.StatusBadRequest)
		s.engines[1].Handle(request.CompletionsPath, holdStream(nil, "data: {}"))
		s.engines[2].Handle(request.CompletionsPath, holdStream(nil, "data: {}"))
		s.start(1)
		for i := range 30 {
			defer s.open(s.url+request.CompletionsPath, tokenPrompt(i, 3)).Body.Close()
		}
		if n := s.engines[0].Count(request.CompletionsPath); n < 2 || n > 10 {
			s.Errorf("the rejecting engine got %d of 30 requests", n)
		}
	})
}

func TestRequestThatFailsEverywhereMovesNoConversation(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Fail(request.ChatPath, http.StatusInternalServerError)
		}
		s.start(1)
		s.credit("e1", 4)
		for range 3 {
			s.post(request.ChatPath, `{"model":"m","messages":[{"role":"user","content":"a dead link"}]}`)
		}
		for i := range 9 {
			s.credit(fmt.Sprint("e", i%3), 496)
			s.wantWorker(s.complete(tokenPrompt(i, 500)), fmt.Sprint("e", i%3, "/0"))
		}
		s.wantNoEjection()
	})
}

// Rank 1 of e0 hangs, while rank 0 serves a conversation. Clients give up on a hanging request.
func TestHangingRankBesideAWorkingOne(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines = s.engines[:2]
		hangs := make(chan struct{}, 100)
		s.engines[0].Handle(request.CompletionsPath, func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); r.Header.Get(upstream.RankHeader) == "1" {
				if !strings.Contains(string(body), "max_tokens") { // not the core's own test
					hangs <- struct{}{}
				}
				routingtest.Stall(w, r)
			}
		})
		s.start(2)
		lost := 0
		for i := range 16 {
			s.credit("e0", 496)
			s.wantWorker(s.complete(tokenPrompt(100, 500)), "e0/0")
			s.index.Reply("/query", `{"instances":{}}`)
			ctx, giveUp := context.WithCancel(s.Context())
			go func() {
				req := checked(http.NewRequestWithContext(ctx, "POST", s.url+request.CompletionsPath, strings.NewReader(tokenPrompt(i, 50))))
				if res, err := direct.RoundTrip(req); err == nil {
					_, _ = io.Copy(io.Discard, res.Body)
					res.Body.Close()
				}
				giveUp()
			}()
			select {
			case <-hangs:
				lost++
			case <-ctx.Done():
			}
			giveUp()
			s.await("requests_in_flight 0\n")
		}
		if lost == 0 || lost > 3 {
			s.Errorf("%d of 16 new prompts hung", lost)
		}
	})
}

func TestPausedSGLangLeaves(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines[0].Reply("/v1/models", `{"data":[{"id":"m","owned_by":"sglang"}]}`)
		s.engines[0].Fail("/ready", http.StatusServiceUnavailable)
		s.start(1, func(c *routing.Config) { c.ProbeInterval = 20 * time.Millisecond })
		s.await(`rank_out{rank="0",reason="probe",worker="e0"}`)
		s.credit("e0", 496)
		s.complete(tokenPrompt(0, 500))
		if n := s.engines[0].Count(request.CompletionsPath); n != 0 {
			s.Errorf("the paused engine got %d requests", n)
		}
	})
}

func TestLowerTiersCountForTheirOwnRank(t *testing.T) {
	runScenario(t, func(s *scenario) {
		compact := api.RankScores{
			Table: api.NewRankTable([]api.RankID{{Instance: "e1"}, {Instance: "e1", Rank: 1}}),
			Runs:  []api.Run{{First: 0, End: 1, Tiers: api.Tiers{GPU: 64, CPU: 64, Disk: 64}}, {First: 1, End: 2, Tiers: api.Tiers{GPU: 16, CPU: 2048, Disk: 2048}}},
		}
		s.start(2)
		for i, scores := range []http.HandlerFunc{
			func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", api.CompactScores)
				_, _ = w.Write(compact.AppendCompact(nil, 0))
			},
			func(w http.ResponseWriter, _ *http.Request) { // behind a gateway that replaces the Accept header
				fmt.Fprint(w, `{"instances":{"e1":{"gpu":64,"cpu":2048,"disk":2048,"dp":{"0":64,"1":0}}}}`)
			},
		} {
			s.index.Handle("/query", scores)
			res := s.complete(tokenPrompt(i, 2100))
			if s.wantWorker(res, "e1/1"); res.Header.Get("X-Kvcluster-Predicted-Tokens") != "2048" {
				s.Errorf("headers: %v", res.Header)
			}
		}
	})
}

func TestNoPredictionWithoutScores(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.start(1)
		s.index.Fail("/query", http.StatusServiceUnavailable)
		if h := s.complete(tokenPrompt(0, 5)).Header; h.Get("X-Kvcluster-Basis") != "index_failed" || h["X-Kvcluster-Predicted-Tokens"] != nil {
			s.Errorf("headers: %v", h)
		}
		if s.await("unpredicted_cached_tokens_total 2\n"); strings.Contains(s.metrics(), "proxy_predicted_cached_tokens_total{") {
			s.Errorf("a prediction was counted:\n%s", s.metrics())
		}
	})
}
