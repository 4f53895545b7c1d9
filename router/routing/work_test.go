package routing_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// counter returns the sum of a metric's series, once the router has accounted for all requests.
func (s *scenario) counter(name string) (sum float64) {
	s.await("requests_in_flight 0\n")
	for _, m := range regexp.MustCompile(`(?m)^kvcluster_proxy_`+name+`_total\S* (\S+)$`).FindAllStringSubmatch(s.metrics(), -1) {
		sum += checked(strconv.ParseFloat(m[1], 64))
	}
	return sum
}

// hold sends completions one after another, which stay in flight until end. It returns the count of each engine.
func (s *scenario) hold(bodies ...string) (counts []int, end func()) {
	for _, e := range s.engines {
		e.Handle(request.CompletionsPath, routingtest.Stall)
	}
	var requests sync.WaitGroup
	ctx, cancel := context.WithCancel(s.Context())
	for i, body := range bodies {
		requests.Go(func() { _, _, _ = routingtest.Send(ctx, s.url, "POST "+request.CompletionsPath, body) })
		routingtest.Await(s.T, "true", func() string { return fmt.Sprint(s.count(request.CompletionsPath) > i) })
	}
	for _, e := range s.engines {
		counts = append(counts, e.Count(request.CompletionsPath))
	}
	return counts, func() { cancel(); requests.Wait() }
}

func withFields(body, fields string) string { return "{" + fields + "," + body[1:] }

func TestSamplesThatReuseTheirPromptAreNoHits(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(request.CompletionsPath, `{"usage":{"prompt_tokens":1000,"completion_tokens":40,"prompt_tokens_details":{"cached_tokens":992}}}`)
		}
		s.start(1)
		for i := range 24 {
			s.complete(withFields(tokenPrompt(i, 1000), `"n":4`))
		}
		s.complete(`{"model":"m","prompt":["a batch","of two"]}`)
		for _, name := range []string{"unannounced_cached_tokens", "actual_cached_tokens", "reported_prompt_tokens"} {
			if got := s.counter(name); got != 0 {
				s.Errorf("%s is %v", name, got)
			}
		}
		s.complete(withFields(tokenPrompt(24, 1000), `"n":1`))
		if got := s.counter("unannounced_cached_tokens"); got != 992 {
			s.Errorf("one sample has %v unannounced tokens", got)
		}
	})
}

func TestEverySampleCountsAsLoad(t *testing.T) {
	batch := `{"model":"m","prompt":["a"` + strings.Repeat(`,"a"`, 31) + `]}`
	for _, first := range []string{withFields(tokenPrompt(0, 100), `"n":32`), batch} {
		runScenario(t, func(s *scenario) {
			s.start(1)
			bodies := []string{first}
			for i := range 8 {
				bodies = append(bodies, tokenPrompt(1+i, 100))
			}
			counts, end := s.hold(bodies...)
			defer end()
			if slices.Min(counts) != 1 {
				s.Errorf("after %.30s, the engines have %v requests", first, counts)
			}
		})
	}
}

func TestRequestsThatReadNoCacheSpread(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.engines = append(s.engines, routingtest.NewEngine(s.T))
		for _, e := range s.engines {
			e.Reply(routing.ModelsPath, `{"data":[{"id":"m","owned_by":"vllm"}]}`)
		}
		s.credit("e0", 8192)
		s.start(1)
		var bodies []string
		for i := range 16 {
			bodies = append(bodies, fmt.Sprintf(`{"model":"m","prompt_logprobs":1,"prompt":[%s%d,1]}`, strings.Repeat("1,", 8192), 2+i))
		}
		counts, end := s.hold(bodies...)
		defer end()
		if slices.Max(counts) > 6 {
			s.Errorf("the engines have %v requests", counts)
		}
	})
}

func TestPredictionsEndWhereTheEngineStopsReadingItsCache(t *testing.T) {
	const ids = `[1,2,3,4,5,6,7,8,9]`
	cases := []struct{ path, fields, vllm, sglang string }{
		{request.CompletionsPath, `"prompt":` + ids + `,"echo":true`, "8", "8"},
		{request.CompletionsPath, `"prompt":` + ids + `,"prompt_logprobs":0`, "0", "8"},
		{request.CompletionsPath, `"prompt":` + ids + `,"echo":true,"logprobs":0`, "0", "8"},
		{request.CompletionsPath, `"prompt":` + ids + `,"echo":true,"logprobs":1`, "0", "0"},
		{request.ChatPath, `"messages":[],"echo":true`, "0", "4"},
		{request.GeneratePath, `"input_ids":` + ids + `,"return_logprob":true,"logprob_start_len":3`, "", "3"},
		{request.GeneratePath, `"input_ids":` + ids + `,"return_logprob":true,"logprob_start_len":0`, "", "0"},
	}
	for _, kind := range []string{"vllm", "sglang"} {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:1]
			s.engines[0].Reply(routing.ModelsPath, `{"data":[{"id":"m","owned_by":"`+kind+`"}]}`)
			for _, c := range cases { // a reported hit would raise the best one
				s.engines[0].Reply(c.path, "{}")
			}
			s.index.Handle("/query", func(w http.ResponseWriter, r *http.Request) { // e0 holds everything
				tokens := gjson.GetBytes(checked(io.ReadAll(r.Body)), "token_ids.#").Int()
				fmt.Fprintf(w, `{"instances":{"e0":{"gpu":%d,"cpu":%[1]d,"disk":%[1]d,"dp":{"0":%[1]d}}}}`, tokens)
			})
			s.start(1)
			sum := 0.0
			for _, c := range cases {
				want := map[string]string{"vllm": c.vllm, "sglang": c.sglang}[kind]
				if want == "" {
					continue
				}
				sum += checked(strconv.ParseFloat(want, 64))
				if res, _ := s.post(c.path, `{"model":"m",`+c.fields+`}`); res.Header.Get(predictedHeader) != want {
					s.Errorf("%s, %s: %v, want %s tokens", kind, c.fields, res.Header, want)
				}
			}
			if best, predicted := s.counter("best_cached_tokens"), s.counter("predicted_cached_tokens"); best != sum || predicted != sum {
				s.Errorf("%s: best %v and predicted %v, want %v", kind, best, predicted, sum)
			}
		})
	}
}

// storingEngine adds 100 tokens of input and 100 of output in each turn. A response's ID is its turn.
func storingEngine(reportsHits bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id, stored := strings.CutPrefix(r.URL.Path, request.ResponsesPath+"/")
		turn, _ := strconv.Atoi(id)
		if !stored {
			turn = int(gjson.GetBytes(checked(io.ReadAll(r.Body)), "previous_response_id").Int()) + 1
		}
		details := ""
		if reportsHits {
			details = fmt.Sprintf(`,"input_tokens_details":{"cached_tokens":%d}`, 200*(turn-1))
		}
		fmt.Fprintf(w, `{"id":"%d","object":"response","usage":{"input_tokens":%d,"output_tokens":100%s}}`, turn, 200*turn-100, details)
	}
}

// The router sees every other turn, as one of two replicas does, or all.
func TestHitRatesOfStoredResponses(t *testing.T) {
	for _, c := range []struct {
		reportsHits bool
		step        int
		least       float64 // of the true hits; a reply counts only once an engine has reported a hit in one
	}{{true, 1, 0.98}, {true, 2, 0.98}, {false, 1, 0.85}} {
		runScenario(t, func(s *scenario) {
			s.engines = s.engines[:1]
			s.engines[0].Handle(request.ResponsesPath, storingEngine(c.reportsHits))
			for turn := 1; turn < 12; turn += c.step {
				s.engines[0].Handle(fmt.Sprint(request.ResponsesPath, "/", turn+1), storingEngine(c.reportsHits))
			}
			s.start(1)
			s.post(request.ResponsesPath, `{"model":"m","input":"a"}`)
			hits := 0.0
			for turn := c.step; turn < 12; turn += c.step {
				s.post(request.ResponsesPath, fmt.Sprintf(`{"model":"m","input":"a","previous_response_id":"%d"}`, turn))
				s.await("requests_in_flight 0\n")
				hits += 200 * float64(turn)
			}
			for _, name := range []string{"best_cached_tokens", "predicted_cached_tokens"} {
				if got := s.counter(name); got < c.least*hits || got > hits {
					s.Errorf("%+v: %s is %v of %v", c, name, got, hits)
				}
			}
		})
	}
}

func TestBestHitRateIsNotBelowTheHitsOfUnscoredRequests(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(request.MessagesPath, `{"usage":{"input_tokens":28,"output_tokens":9,"cache_read_input_tokens":72}}`)
		}
		s.start(1)
		s.post(request.MessagesPath, `{"model":"m","messages":[]}`)
		if best, predicted := s.counter("best_cached_tokens"), s.counter("predicted_cached_tokens"); best != 72 || predicted != 0 {
			s.Errorf("best %v, predicted %v", best, predicted)
		}
	})
}

// Prometheus's increase misses the first request of a series that did not start at 0.
func TestBasesWithoutAQueryStartAtZero(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.start(1)
		s.await(`decisions_total{basis="skips_cache"} 0`)
		s.await(`decisions_total{basis="no_events"} 0`)
	})
}
