package routing_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func withDefaultHeaders(cfg *routing.Config) { cfg.PublicRouting = routing.Defaults("").PublicRouting }

// completeRemotely sends a completion as a client behind a reverse proxy does.
func (s *scenario) completeRemotely() http.Header {
	res, _ := s.post(request.CompletionsPath, tokenPrompt(0, 5), "X-Forwarded-For", "192.0.2.1")
	s.await("requests_in_flight 0\n")
	return res.Header
}

func TestRemoteClientSeesAPredictionOnlyIfTheEngineStatesItsHits(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(request.CompletionsPath, `{"usage":{"prompt_tokens":5,"completion_tokens":1}}`)
		}
		s.start(1, withDefaultHeaders)
		want := func(worker, predicted string) {
			s.Helper()
			s.credit(worker, 4)
			if h := s.completeRemotely(); h.Get(workerHeader) != worker || h.Get(basisHeader) != "cache" || h.Get(predictedHeader) != predicted {
				s.Errorf("want %q tokens at %s: %v", predicted, worker, h)
			}
		}
		want("e0", "")
		s.engines[1].Reply(request.CompletionsPath, `{"usage":{"prompt_tokens":5,"prompt_tokens_details":{"cached_tokens":4}}}`)
		want("e1", "")
		want("e1", "4")
		want("e0", "")

		s.credit("e1", 4)
		res, _ := s.post(request.ChatPath, `{"model":"m","messages":[{"role":"user","content":"a"}]}`, "X-Forwarded-For", "192.0.2.1")
		if h := res.Header; h.Get(workerHeader) != "e1" || h.Get(predictedHeader) != "" {
			s.Errorf("e1 has stated no hit of a chat: %v", h)
		}
	})
}

func TestRemoteClientSeesNoAddressOfAnEngine(t *testing.T) {
	for _, digest := range []string{"engine-0123456789ab", ""} {
		runScenario(t, func(s *scenario) {
			e := s.engines[0]
			worker := routingtest.Worker(e.Address(), "default", e.URL)
			worker.MetricsID = digest
			s.index.List(worker)
			cfg := routingtest.Config(s.index)
			withDefaultHeaders(&cfg)
			s.frontEnd = s.launch(s.T, cfg)
			s.await("ranks 1\n")
			if h := s.completeRemotely(); h.Get(workerHeader) != digest || h.Get(basisHeader) == "" {
				s.Errorf("want the worker %q: %v", digest, h)
			}
		})
	}
}

func TestLocalClientOfTheProxySeesTheWholeDecision(t *testing.T) {
	s := &scenario{frontEnd: frontEnd{T: t}, index: routingtest.NewFake(t)}
	e := routingtest.NewEngine(t)
	s.index.List(routingtest.Worker(e.Address(), "default", e.URL))
	s.credit(e.Address(), 4)
	cfg := routingtest.Config(s.index)
	withDefaultHeaders(&cfg)
	s.frontEnd = startProxy(t, cfg)
	s.await("ranks 1\n")
	if h := s.complete(tokenPrompt(0, 5)).Header; h.Get(workerHeader) != e.Address() || h.Get(predictedHeader) != "4" {
		t.Error(h)
	}
}

// An SGLang clears its cache in /release_memory_occupation, and then passes /ready but holds every generation.
func TestSGLangGetsNoRequestBetweenAClearAndItsNextToken(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines = s.engines[:2]
		released := s.engines[0]
		s.serveAs(sglangModels)
		s.start(1)
		resumed := make(chan struct{})
		released.Handle(request.CompletionsPath, func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-resumed:
			case <-r.Context().Done():
			}
		})
		cleared := routingtest.Worker("e0", "default", released.URL)
		cleared.Listeners["0"] = api.Listener{Status: "active", Registration: cleared.Listeners["0"].Registration, Clears: 1}
		other := s.engines[1].URL
		s.index.List(cleared, routingtest.Worker("e1", "default", other, other))
		s.await("ranks 3\n")
		chat := func() string {
			res, _ := s.post(request.ChatPath, `{"model":"m","messages":[]}`)
			return res.Header.Get(workerHeader)
		}
		for range 5 {
			if worker := chat(); worker != "e1" {
				s.Fatalf("a chat went to %q", worker)
			}
		}
		close(resumed)
		routingtest.Await(s.T, "e0", chat)
		if n := released.Count(request.CompletionsPath); n != 1 {
			s.Errorf("%d tests for one clear", n)
		}
	})
}

// A held test would also hold the lock for which SGLang's updates of the weights wait, and would eject the rank.
func TestClearedSGLangIsNotTestedWithoutCause(t *testing.T) {
	for _, cause := range []string{"a request", "stored blocks"} {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:2]
			released := s.engines[0]
			s.serveAs(sglangModels)
			s.start(1, func(cfg *routing.Config) { cfg.ProbeInterval = 20 * time.Millisecond })
			other := s.engines[1].URL
			cleared := routingtest.Worker("e0", "default", released.URL)
			cleared.Listeners["0"] = api.Listener{Status: "active", Registration: cleared.Listeners["0"].Registration, Clears: 1}
			s.index.List(cleared, routingtest.Worker("e1", "default", other, other))
			s.await("ranks 3\n")
			probes := released.Count(routing.ModelsPath)
			routingtest.Await(s.T, "true", func() string { return fmt.Sprint(released.Count(routing.ModelsPath) > probes+2) })
			tests := func() string { return fmt.Sprint(released.Count(request.CompletionsPath)) }
			if tests() != "0" {
				s.Fatalf("%s tests while nobody needs the rank", tests())
			}
			if cause == "a request" {
				s.post(request.ChatPath, `{"model":"m","messages":[]}`)
			} else {
				s.index.List(routingtest.Worker("e0", "default", released.URL), routingtest.Worker("e1", "default", other, other))
			}
			routingtest.Await(s.T, "1", tests)
		})
	}
}
