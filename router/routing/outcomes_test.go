package routing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const sglangModels = `{"data":[{"id":"m","owned_by":"sglang"}]}`

func events(data ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: ", strings.Join(data, "\n\ndata: "), "\n\n")
	}
}

func (s *scenario) count(path string) (n int) {
	for _, e := range s.engines {
		n += e.Count(path)
	}
	return n
}

func (s *scenario) wantNoMetric(part string) {
	s.Helper()
	s.await("requests_in_flight 0\n")
	if text := s.metrics(); strings.Contains(text, part) {
		s.Errorf("%s in:\n%s", part, text)
	}
}

func TestRefusalIsNotRetriedOnAnEjectedEngine(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines = s.engines[:2]
		s.engines[0].Fail("/health", http.StatusServiceUnavailable)
		s.engines[1].Fail(request.CompletionsPath, http.StatusTooManyRequests)
		s.start(1, func(c *routing.Config) { c.ProbeInterval = 20 * time.Millisecond })
		s.await(`rank_out{rank="0",reason="probe",worker="e0"}`)
		if res := s.complete(tokenPrompt(0, 5)); res.StatusCode != http.StatusTooManyRequests || s.engines[0].Count(request.CompletionsPath) > 0 {
			s.Errorf("status %d after %d attempts", res.StatusCode, s.count(request.CompletionsPath))
		}
	})
}

func TestEmbeddingServerServesAfterMisdirectedChats(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(routing.ModelsPath, sglangModels)
			e.Reply("/v1/embeddings", "{}")
			e.Fail(request.ChatPath, http.StatusInternalServerError)
			e.Fail(request.CompletionsPath, http.StatusInternalServerError)
		}
		s.start(1)
		s.credit("e0", 4)
		for i := range 2 {
			s.post(request.ChatPath, conversationTurn(i, 0))
		}
		routingtest.Await(s.T, "max_tokens", func() string { body, _ := s.engines[0].Last(request.CompletionsPath); return body })
		for range 60 {
			s.post("/v1/embeddings", `{"model":"m","input":"a"}`)
		}
		if n := s.engines[0].Count("/v1/embeddings"); n < 8 {
			s.Errorf("it got %d of 60 requests", n)
		}
		s.wantNoEjection()
	})
}

func TestMessageStartIsTheFirstTokenOnlyOfVLLM(t *testing.T) {
	for owner, want := range map[string]int{"vllm": 1, "sglang": 0, "other": 0} {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:1]
			s.engines[0].Reply(routing.ModelsPath, strings.Replace(sglangModels, "sglang", owner, 1))
			s.engines[0].Handle(request.MessagesPath, events(`{"type":"message_start"}`))
			s.start(1)
			s.post(request.MessagesPath, `{"model":"m","stream":true,"messages":[]}`)
			s.await(fmt.Sprintf("first_token_seconds_count %d\n", want))
		})
	}
}

func TestRefusalsInsideStreamsAreErrors(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Handle(request.CompletionsPath, events(`{"error":{"code":503}}`, "[DONE]"))
		}
		s.start(1)
		s.complete(tokenPrompt(0, 500))
		s.wantNoMetric(`status="200"`)
		s.await("prompt_tokens_total 0\n")
		if got, want := strings.Count(s.metrics(), `requests_total{status="503"`), s.count(request.CompletionsPath); got != want {
			s.Errorf("%d of %d attempts count as refused", got, want)
		}
	})
}

func TestStoredResponseIsLookedUpOnce(t *testing.T) {
	runScenario(t, func(s *scenario) {
		const path = request.ResponsesPath + "/resp_1"
		s.engines[2].Reply(path, `{"id":"resp_1","object":"response"}`)
		s.start(2)
		for range 10 {
			if res, _ := s.fetch(s.url+path, ""); res.StatusCode != http.StatusOK {
				s.Fatal(res.Status)
			}
		}
		if lookups := s.count(path) - 10; lookups > len(s.engines) {
			s.Errorf("%d lookups", lookups)
		}
	})
}

func TestModelThatLostItsLastWorkerIsUnavailable(t *testing.T) {
	for _, owner := range []string{"vllm", "sglang"} {
		runScenario(t, func(s *scenario) {
			s.engines[0].Reply(routing.ModelsPath, strings.Replace(sglangModels, "sglang", owner, 1))
			s.start(1)
			m := routingtest.Worker("e0", "default", s.engines[0].URL)
			n := routingtest.Worker("e1", "default", s.engines[1].URL)
			n.Model = "n"
			for _, workers := range [][]api.Worker{{m, n}, {m}, {m, n}} {
				s.index.List(workers...)
				s.await(fmt.Sprintf("ranks %d\n", len(workers)))
				for _, name := range []string{"n", "n:adapter"} {
					if res := s.complete(`{"model":"` + name + `","prompt":[1,2]}`); res.StatusCode != map[int]int{1: 503, 2: 200}[len(workers)] {
						s.Errorf("%s with %d workers: %s", name, len(workers), res.Status)
					}
				}
			}
		})
	}
}

func TestSeriesEndWithAWorkerThatHadRequests(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines[0].Handle(request.CompletionsPath, holdStream(nil, "data: {}"))
		s.start(1)
		s.credit("e0", 496)
		res := s.open(s.url+request.CompletionsPath, tokenPrompt(0, 500))
		s.wantWorker(res, "e0/0")
		s.index.List(routingtest.Worker("e1", "default", s.engines[1].URL))
		s.await("ranks 1\n")
		res.Body.Close()
		s.wantNoMetric(`worker="e0"`)
	})
}

func TestMixedFleetWorksInAnyOrder(t *testing.T) {
	for sglang := range 2 {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:2]
			s.engines[sglang].Reply(routing.ModelsPath, sglangModels)
			s.start(1)
			for members, scored := range map[string]bool{
				`"messages":[{"content":[{"type":"image_url"}]}]`: true, `"truncate_prompt_tokens":4,"truncation_side":"right"`: true, `"truncate_prompt_tokens":4`: true,
				`"truncate_prompt_tokens":-1,"max_tokens":4092`: false,
			} {
				for holder := range 2 {
					s.credit(fmt.Sprint("e", holder), 3)
					res, _ := s.post(request.ChatPath, `{"model":"m",`+members+`}`)
					if atVLLM := res.Header.Get(workerHeader) != fmt.Sprint("e", sglang); (res.Header[predictedHeader] != nil) != (scored && atVLLM) {
						s.Errorf("SGLang is e%d; %s: %v", sglang, members, res.Header)
					}
				}
			}
			if n := s.engines[sglang].Count("/tokenize"); n > 0 {
				s.Errorf("SGLang tokenized %d prompts for vLLM", n)
			}
		})
	}
}

func TestReportsTellWhatClientsReceive(t *testing.T) {
	for name, c := range map[string]struct {
		engine           http.HandlerFunc // nil = all workers drain
		result, problems string
	}{
		"served":              {events("{}"), "ok", ""},
		"refused in streams":  {events(`{"error":{"code":503}}`), "failed", "requests_failing "},
		"failed after output": {events("{}", `{"error":{"code":500}}`), "failed", "requests_failing "},
		"rejected":            {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadRequest) }, "rejected", "requests_rejected "},
		"drained":             {nil, "failed", "requests_failing model_without_workers "},
	} {
		runScenario(t, func(s *scenario) {
			var mu sync.Mutex
			var sum api.Clients
			s.index.Handle("/routing/report", func(_ http.ResponseWriter, r *http.Request) {
				var report api.RouterReport
				_ = json.NewDecoder(r.Body).Decode(&report) // the sum would be wrong
				mu.Lock()
				defer mu.Unlock()
				got := report.Clients
				sum = api.Clients{Requests: sum.Requests + got.Requests, Failed: sum.Failed + got.Failed, Rejected: sum.Rejected + got.Rejected, ModelsWithoutWorkers: got.ModelsWithoutWorkers}
			})
			s.Parallel() // each waits for a report
			for _, e := range s.engines {
				e.Handle(request.CompletionsPath, c.engine)
			}
			s.start(1)
			if c.engine == nil {
				w := routingtest.Worker("e0", "default", s.engines[0].URL)
				w.Draining = true
				s.index.List(w)
				s.await("models_without_workers 1\n")
			}
			for i := range 4 {
				s.complete(tokenPrompt(i, 5))
			}
			s.await(fmt.Sprintf("responses_total{result=%q} 4\n", c.result))
			routingtest.Await(s.T, name+": "+c.problems+"4.", func() string {
				mu.Lock()
				defer mu.Unlock()
				text := name + ": "
				for _, p := range api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}, Routing: &api.RoutingSummary{Routers: []api.Router{{Clients: sum}}}}, nil, nil) {
					text += p.Kind + " "
				}
				return fmt.Sprint(text, sum.Requests, ".")
			})
		})
	}
}

// A sleeping vLLM passes its /health, keeps its scores, and holds requests until it wakes.
func TestSleepingEngineGetsNoRequests(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(routing.ModelsPath, `{"data":[{"id":"m","owned_by":"vllm"}]}`)
		}
		sleeper := s.engines[0]
		sleeper.Reply("/is_sleeping", `{"is_sleeping":true}`)
		s.start(1, func(c *routing.Config) { c.ProbeInterval = 10 * time.Millisecond })
		s.credit("e0", 3984)
		s.await(`rank_out{rank="0",reason="probe",worker="e0"} 1`)
		if got := s.complete(tokenPrompt(0, 4000)).Header.Get(workerHeader); got == "e0" || sleeper.Count(request.CompletionsPath) > 0 {
			s.Errorf("served by %s", got)
		}
		sleeper.Reply("/is_sleeping", `{"is_sleeping":false}`)
		routingtest.Await(s.T, `"max_tokens":1`, func() string { body, _ := sleeper.Last(request.CompletionsPath); return body })
		prompts := 0
		routingtest.Await(s.T, "e0", func() string {
			prompts++
			return s.complete(tokenPrompt(prompts, 4000)).Header.Get(workerHeader)
		})
		if n := s.engines[1].Count("/is_sleeping"); n > 1 {
			s.Errorf("an engine without the route was asked %d times", n)
		}
	})
}
