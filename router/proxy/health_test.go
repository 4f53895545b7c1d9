package proxy

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func fastProbes(c *Config) { c.ProbeInterval = 10 * time.Millisecond }

func newPrompt(i int) string { return fmt.Sprintf(`{"model":"m","prompt":[%d,2,3]}`, i) }

// send posts n new prompts in turn and counts the responses by worker, or by error status.
func (r *rig) send(n int) map[string]int {
	counts := map[string]int{}
	for i := range n {
		res, _ := r.do("POST", completionsPath, newPrompt(i))
		if res.StatusCode == http.StatusOK {
			counts[res.Header.Get("X-Kvcluster-Worker")]++
		} else {
			counts[fmt.Sprint(res.StatusCode)]++
		}
	}
	return counts
}

func out(worker, reason string) string {
	return fmt.Sprintf("kvcluster_proxy_rank_out{rank=\"0\",reason=%q,worker=%q} 1\n", reason, worker)
}

func (r *rig) awaitAllIn() {
	r.Helper()
	routingtest.Await(r.T, "true", func() string {
		_, text := r.do("GET", "/metrics", "")
		return fmt.Sprint(!strings.Contains(text, "kvcluster_proxy_rank_out{"))
	})
}

// The healthy engines keep their requests open, so the sick one always looks cheapest.
func TestOneSickEngineFailsFewRequests(t *testing.T) {
	for status, allowed := range map[int]int{500: 3, 429: 0, 503: 0} {
		r, engines, _ := newFleetRig(t)
		engines[0].Fail(completionsPath, status)
		for _, e := range engines[1:] {
			e.Handle(completionsPath, openStream)
		}
		ctx, cancel := context.WithCancel(t.Context())
		failed := 0
		for i := range 200 {
			if r.open(ctx, "POST", completionsPath, newPrompt(i)).StatusCode != http.StatusOK {
				failed++
			}
		}
		if failed > allowed {
			t.Errorf("status %d: %d of 200 requests failed", status, failed)
		}
		cancel()
		r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
	}
}

func openStream(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	fmt.Fprint(w, "data: first\n\n")
	w.(http.Flusher).Flush()
	<-r.Context().Done()
}

func TestEngineThatFailsBehindAHealthyProbeReturnsByAGeneration(t *testing.T) {
	r, engines, _ := newFleetRig(t, fastProbes)
	engines[0].Fail(completionsPath, 500)
	routingtest.Await(t, out("e0", "errors"), func() string {
		r.send(4)
		_, text := r.do("GET", "/metrics", "")
		return text
	})
	routingtest.Await(t, `"max_tokens":1`, func() string { body, _ := engines[0].Last(completionsPath); return body })
	if got := r.send(20); got["500"] != 0 {
		t.Errorf("while the probe's generation fails: %v", got)
	}
	engines[0].Reply(completionsPath, "{}")
	r.awaitAllIn()
	if got := r.send(8); got["e0"] == 0 {
		t.Errorf("after recovery: %v", got)
	}
	for _, line := range []string{`msg="engine is out of service" engine=` + engines[0].URL + ` reason=errors error="HTTP 500"`, "engine is back in service"} {
		routingtest.Await(t, line, r.log.String)
	}
}

func TestFailuresInsideSuccessfulResponsesCount(t *testing.T) {
	for _, h := range []http.HandlerFunc{
		func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"choices":[{"finish_reason":"abort"}]}`) },
		func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `data: {"error":{"code":500}}`) },
		func(w http.ResponseWriter, _ *http.Request) {
			w.(http.Flusher).Flush()
			panic(http.ErrAbortHandler)
		},
	} {
		r, engines, workers := newFleetRig(t)
		r.index.List(workers[0])
		r.await("/metrics", "kvcluster_proxy_ranks 1\n")
		engines[0].Handle(completionsPath, h)
		for i := range 3 {
			// A broken response may be cut before its headers reach the client.
			if res, err := http.Post(r.url+completionsPath, "application/json", strings.NewReader(newPrompt(i))); err == nil {
				_, _ = io.Copy(io.Discard, res.Body)
				res.Body.Close()
			}
		}
		r.await("/metrics", out("e0", "errors"))
	}
}

func TestClientErrorsAndCancellationsCountAgainstNoEngine(t *testing.T) {
	r, engines, _ := newFleetRig(t)
	for _, e := range engines {
		e.Fail(chatPath, 400)
	}
	for range 10 {
		r.chat(hello, "400 / ")
	}
	for _, e := range engines {
		e.Handle(completionsPath, openStream)
	}
	for i := range 20 {
		r.open(t.Context(), "POST", completionsPath, newPrompt(i)).Body.Close()
	}
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
	if _, text := r.do("GET", "/metrics", ""); strings.Contains(text, "rank_out{") {
		t.Error(text)
	}
}

func TestEveryEngineSickStillServes(t *testing.T) {
	r, engines, _ := newFleetRig(t, fastProbes)
	for i, e := range engines {
		e.Fail("/health", 503)
		r.await("/metrics", out(fmt.Sprint("e", i), "probe"))
	}
	if got := r.send(8); len(got) != 4 || got["e0"] == 0 {
		t.Errorf("responses: %v", got)
	}
	for _, e := range engines {
		e.Fail(completionsPath, 429)
	}
	if res, text := r.do("POST", completionsPath, newPrompt(0)); res.StatusCode != 429 || text != "failed\n" {
		t.Errorf("the last refusal was not passed on: %d %s", res.StatusCode, text)
	}
	r.await("/metrics", "kvcluster_proxy_retries_total 2\n")
}

func TestFrozenEngineIsLeftAndItsRequestsEnd(t *testing.T) {
	r, engines, _ := newFleetRig(t, fastProbes, func(c *Config) { c.ProbeTimeout = 100 * time.Millisecond })
	r.index.Reply("/query", `{"instances":{"e0":{"gpu":2,"cpu":2,"disk":2,"dp":{"0":2}}}}`)
	engines[0].Handle(completionsPath, routingtest.Stall)
	var stuck sync.WaitGroup
	defer stuck.Wait()
	stuck.Go(func() {
		routingtest.Await(t, "engine_timeout", func() string { _, text := r.do("POST", completionsPath, newPrompt(0)); return text })
	})
	routingtest.Await(t, "prompt", func() string { body, _ := engines[0].Last(completionsPath); return body })
	engines[0].Handle("*", routingtest.Stall)
	r.await("/metrics", out("e0", "probe"))
	for range 8 {
		r.do("POST", chatPath, hello)
	}
	if n := engines[0].Count("/tokenize") + engines[0].Count(chatPath) + engines[0].Count(chatPath+"/render"); n != 0 {
		t.Errorf("the frozen engine received %d calls", n)
	}
}

func TestResponseTimeout(t *testing.T) {
	r := newRig(t, func(c *Config) { c.ResponseTimeout = 20 * time.Millisecond })
	r.b.Handle(chatPath, routingtest.Stall)
	r.chat(hello, "504 / ")
}

func TestSGLangIsNotEjectedForItsSlowHealthRoute(t *testing.T) {
	r, engines, workers := newFleetRig(t, fastProbes)
	sglang := routingtest.NewEngine(t)
	sglang.Reply("/v1/models", `{"data":[{"id":"m","owned_by":"sglang"},{"id":"listed"}]}`)
	r.index.List(append(workers, worker("s", "default", sglang.URL))...)
	r.await("/v1/models", "listed")
	sglang.Fail("/health", 503)
	r.await("/metrics", out("s", "probe"))
	sglang.Reply("/health", "")
	r.awaitAllIn()
	sglang.Handle("/health", routingtest.Stall)
	probes := sglang.Count("/v1/models") - engines[0].Count("/v1/models")
	routingtest.Await(t, "true", func() string {
		return fmt.Sprint(sglang.Count("/v1/models")-engines[0].Count("/v1/models") > probes+10)
	})
	r.awaitAllIn()
}

func TestDrainingAndDeadStreams(t *testing.T) {
	r, _, workers := newFleetRig(t)
	dead := func(w api.Worker) api.Worker {
		l := w.Listeners["0"]
		l.Status = "pending"
		l.LastError = "the publisher is gone"
		w.Listeners = map[string]api.Listener{"0": l}
		return w
	}
	draining := func(w api.Worker) api.Worker { w.Draining = true; return w }

	r.index.List(draining(workers[0]), dead(workers[1]), workers[2], workers[3])
	r.await("/metrics", out("e0", "draining"))
	if got := r.send(8); got["e1"]+got["e2"]+got["e3"] != 8 {
		t.Errorf("responses: %v", got)
	}
	routingtest.Await(t, "worker=e0 rank=0 reason=draining", r.log.String)
	routingtest.Await(t, `worker=e1 rank=0 error="the publisher is gone"`, r.log.String)

	r.index.List(dead(workers[0]), dead(workers[1]), dead(workers[2]), workers[3])
	r.awaitAllIn()

	r.index.List(draining(workers[0]))
	r.await("/ready", "draining")
	r.chat(hello, "503 / ")
}

func TestFaultsLeaveNothingBooked(t *testing.T) {
	random := rand.New(rand.NewPCG(7, 7))
	r, engines, workers := newFleetRig(t, fastProbes, func(c *Config) {
		c.ResponseTimeout = 50 * time.Millisecond
		c.TokenizeTimeout = 20 * time.Millisecond
		c.ProbeTimeout = 200 * time.Millisecond // a failed request waits for a probe, which may stall
	})
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	faults := []http.HandlerFunc{
		nil, nil, nil, status(400), status(429), status(500), status(503), routingtest.Stall, openStream,
		func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	}
	for round := range 40 {
		for _, e := range engines {
			fault := faults[random.IntN(len(faults))]
			e.Handle("*", nil)
			if e.Handle(chatPath, fault); random.IntN(4) == 0 {
				e.Handle("*", fault)
			}
		}
		listed := slices.Clone(workers[random.IntN(2):])
		listed[random.IntN(len(listed))].Draining = random.IntN(3) == 0
		r.index.List(listed...)
		if round == 30 {
			engines[3].CloseClientConnections()
			engines[3].Listener.Close()
		}
		var clients sync.WaitGroup
		for range 8 {
			timeout := []time.Duration{time.Millisecond, 5 * time.Millisecond, routingtest.Timeout}[random.IntN(3)]
			clients.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				req, _ := http.NewRequestWithContext(ctx, "POST", r.url+chatPath, strings.NewReader(hello))
				if res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req); err == nil {
					_, _ = io.Copy(io.Discard, res.Body)
					res.Body.Close()
				}
			})
		}
		clients.Wait()
	}
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
	r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
	if _, text := r.do("GET", "/metrics", ""); strings.Contains(text, "kvcluster_proxy_retries_total 0\n") || !strings.Contains(r.log.String(), "out of service") {
		t.Errorf("the schedule caused no retry or no ejection:\n%s", text)
	}
}
