package routing_test

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// adapterFleet is four engines that list 16 adapters, and have slots for four.
type adapterFleet struct {
	kind    string // vllm, sglang, or silent for a vLLM without metrics
	engines [4]*routingtest.Adapters
	served  [4]atomic.Int64
}

func newAdapterFleet(kind string) *adapterFleet {
	f := &adapterFleet{kind: kind}
	for i := range f.engines {
		f.engines[i] = routingtest.NewAdapters(16, 4)
	}
	return f
}

func (f *adapterFleet) handler(engine int, generate func()) http.HandlerFunc {
	slots := f.engines[engine]
	return func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case path == routing.ModelsPath:
			fmt.Fprint(w, slots.Models(strings.Replace(f.kind, "silent", "vllm", 1)))
		case path == "/metrics" && f.kind == "vllm":
			fmt.Fprint(w, slots.Metrics())
		case path == "/server_info" && f.kind == "sglang":
			fmt.Fprintf(w, `{"version":"1.0.1","disaggregation_mode":"null","max_device_loras":%d}`, slots.Slots+1) // one for the base model
		case path == request.CompletionsPath:
			name := strings.TrimPrefix(gjson.GetBytes(checked(io.ReadAll(r.Body)), "model").Str, "m:")
			if !strings.HasPrefix(name, "a") {
				http.NotFound(w, r)
				return
			}
			f.served[engine].Add(1)
			slots.Run(name, generate)
			fmt.Fprint(w, `{"usage":{"prompt_tokens":512,"completion_tokens":100}}`)
		case path != "/health" && path != "/ready":
			http.NotFound(w, r)
		}
	}
}

// body returns a prompt that shares nothing with those of other numbers.
func (f *adapterFleet) body(adapter, number int) string {
	prefix := map[string]string{"sglang": "m:"}[f.kind]
	return fmt.Sprintf(`{"model":"%sa%d","prompt":[%d%s]}`, prefix, adapter, number, strings.Repeat(",1", 511))
}

func (f *adapterFleet) loads() (n int) {
	for _, e := range f.engines {
		n += e.Loads()
	}
	return n
}

func runAdapters(t *testing.T, kind string, run func(*scenario, *adapterFleet)) {
	runScenario(t, func(s *scenario) {
		f := newAdapterFleet(kind)
		s.engines = append(s.engines, routingtest.NewEngine(s.T))
		for i, e := range s.engines {
			e.Handle("*", f.handler(i, func() {}))
		}
		run(s, f)
	})
}

func TestRequestsGoWhereTheirAdapterIsLoaded(t *testing.T) {
	runAdapters(t, "vllm", func(s *scenario, f *adapterFleet) {
		s.start(1)
		random := rand.New(rand.NewPCG(1, 2))
		for i := range 320 {
			s.complete(f.body(random.IntN(16), i))
		}
		if s.Log("loads:", f.loads()); f.loads() > 80 {
			s.Error("too many loads")
		}
	})
}

// Other clients have loaded the adapters, and the first ones that they used are evicted.
func TestNewRouterFindsLoadedAdapters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAdapterFleet("vllm")
		for i := range 32 {
			f.engines[(i+i/16)%4].Run(fmt.Sprint("a", i%16), func() {})
		}
		before := f.loads()
		next := 0
		f.play(t, 1, func(*rand.Rand) int {
			next++
			return next % 16
		})
		if loads := f.loads() - before; loads > 2 {
			t.Errorf("%d loads", loads)
		}
	})
}

// SGLang does not say which adapters it has used.
func TestPeersShareTheirUseOfAdapters(t *testing.T) {
	runAdapters(t, "sglang", func(s *scenario, f *adapterFleet) {
		s.start(1)
		first := s.frontEnd
		s.start(1, func(cfg *routing.Config) {
			cfg.Peers = checked(peers.ParseAddresses(strings.TrimPrefix(first.monitoring, "http://")))
		})
		s.await("peers 1\n")
		for i := range 16 {
			first.post(request.CompletionsPath, f.body(i, i))
		}
		before := f.loads()
		for i := range 16 {
			s.complete(f.body(i*7%16, 100+i))
		}
		if loads := f.loads() - before; loads > 4 {
			s.Errorf("%d loads", loads)
		}
	})
}

// inMemory serves engines by their host names.
type inMemory map[string]http.Handler

func (hosts inMemory) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	hosts[r.URL.Host].ServeHTTP(w, r)
	return w.Result(), nil
}

// routeInMemory returns nil, and fails the test, if the completion is refused.
func routeInMemory(t *testing.T, core *routing.Core, text string) *routing.Route {
	body, _ := core.NewBody(int64(len(text)))
	defer body.Release()
	_ = body.Append(t.Context(), []byte(text)) // routing would fail
	route, refusal := core.Route(t.Context(), routing.Request{Path: request.CompletionsPath, Body: body})
	if refusal != nil {
		t.Errorf("%s", refusal.Body)
	}
	return route
}

// play sends 320 requests from some clients in virtual time. A generation takes one to three seconds.
func (f *adapterFleet) play(t *testing.T, clients int, adapter func(*rand.Rand) int) {
	hosts := inMemory{}
	for i := range f.engines {
		var generations atomic.Int64
		hosts[fmt.Sprint("e", i)] = f.handler(i, func() { time.Sleep(time.Second + time.Duration(generations.Add(773)%2000)*time.Millisecond) })
	}
	core := routing.StartInMemory(t, len(hosts), hosts)
	synctest.Wait() // for the engines' metrics
	var running sync.WaitGroup
	for client := range clients {
		running.Go(func() {
			random := rand.New(rand.NewPCG(uint64(client), 4))
			time.Sleep(time.Duration(client) * time.Millisecond)
			for i := client; i < 320; i += clients {
				text := f.body(adapter(random), i)
				route := routeInMemory(t, core, text)
				if route == nil {
					return
				}
				a := route.Next()
				res := checked(hosts.RoundTrip(httptest.NewRequest("POST", a.URL().String()+request.CompletionsPath, strings.NewReader(text))))
				a.Responded(res.StatusCode)
				a.Observe(checked(io.ReadAll(res.Body)))
				a.End(routing.Completed, nil)
			}
		})
	}
	running.Wait()
}

func TestAdaptersStayLoadedUnderLoad(t *testing.T) {
	for _, kind := range []string{"vllm", "sglang", "silent"} {
		for _, clients := range []int{1, 16, 48} {
			synctest.Test(t, func(t *testing.T) {
				f := newAdapterFleet(kind)
				f.play(t, clients, func(r *rand.Rand) int { return r.IntN(16) })
				if t.Logf("%s, %d clients: %d loads", kind, clients, f.loads()); f.loads() > 80 {
					t.Fail()
				}
			})
		}
	}
}

func TestPopularAdapterSpreads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAdapterFleet("vllm")
		f.play(t, 32, func(*rand.Rand) int { return 0 })
		for i := range f.served {
			if n := f.served[i].Load(); n < 320/8 {
				t.Errorf("engine %d has served %d of 320 requests", i, n)
			}
		}
	})
}

// A request for an unlisted name waits for the model lists.
func TestNewAdapterWaitsForNoMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAdapterFleet("vllm")
		var listed atomic.Int64
		listed.Store(1)
		core := routing.StartInMemory(t, 1, inMemory{"e0": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/metrics":
				routingtest.Stall(w, r)
			case routing.ModelsPath:
				fmt.Fprint(w, routingtest.NewAdapters(int(listed.Load()), 4).Models("vllm"))
			}
		})})
		for adapter := range 4 {
			time.Sleep(6 * time.Second)
			listed.Store(int64(adapter + 1))
			began := time.Now()
			if route := routeInMemory(t, core, f.body(adapter, 0)); route != nil {
				route.Next().End(routing.Completed, nil)
			}
			if waited := time.Since(began); waited > 0 {
				t.Errorf("adapter %d has waited %v", adapter, waited)
			}
		}
	})
}

// Each engine holds all its adapters. As with --disable-log-stats, its metrics do not say so.
func TestKnownHitOutweighsAGuessedAdapterLoad(t *testing.T) {
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply(routing.ModelsPath, routingtest.NewAdapters(12, 12).Models("vllm"))
		}
		s.start(1)
		prompts := 0
		send := func(holder string, adapter, tokens int) {
			s.Helper()
			prompts++
			s.credit(holder, tokens-16)
			body := fmt.Sprintf(`{"model":"a%d","prompt":[%d%s]}`, adapter, prompts, strings.Repeat(",1", tokens-1))
			s.wantWorker(s.complete(body), holder+"/0")
		}
		for adapter := range 9 { // one more than the assumed slots
			send("e0", adapter, 16000)
		}
		send("e1", 0, 16000)
		send("e0", 0, 6000)
	})
}

// As in reinforcement learning, each step begins many streams under a new name. Those of the last step may still run.
func TestBurstUnderANewAdapterUsesAllEngines(t *testing.T) {
	for _, kind := range []string{"vllm", "sglang", "silent"} {
		synctest.Test(t, func(t *testing.T) {
			f := newAdapterFleet(kind)
			hosts := inMemory{}
			for i := range f.engines {
				hosts[fmt.Sprint("e", i)] = f.handler(i, func() {})
			}
			core := routing.StartInMemory(t, len(hosts), hosts)
			var running []*routing.Attempt
			finish := func(keep int) {
				for _, a := range running[:len(running)-keep] {
					a.Responded(http.StatusOK)
					a.End(routing.Completed, nil)
				}
				running = running[len(running)-keep:]
			}
			for step := range 16 {
				served := map[string]int{}
				for i := range 24 {
					a := routeInMemory(t, core, f.body(step, 24*step+i)).Next()
					served[a.URL().Host]++
					running = append(running, a)
				}
				if len(served) < len(hosts) || slices.Max(slices.Collect(maps.Values(served))) > 9 {
					t.Errorf("%s, step %d: %v", kind, step, served)
				}
				time.Sleep(3 * time.Second)
				finish([]int{0, 2, 24}[step%3])
			}
			finish(0)
		})
	}
}
