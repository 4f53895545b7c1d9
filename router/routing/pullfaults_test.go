package routing

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

const pulledPrefix = 2048

type processState int

const (
	running processState = iota
	frozen
	killed
)

// pullEngine is a vLLM with a p2p tier, as far as a router can tell. Its name is its host.
type pullEngine struct {
	name, servingHost, pullAddress string
	weights, adapter, version      string
	fingerprint, streamFault       string
	logprob                        float64 // of its only token; 0 = it refuses to state any
	state                          processState
	holds, draining                bool // it has pulledPrefix tokens of every prompt in host memory
	development, hidesHits         bool

	stepped       bool // vLLM lists its tiers only after its first step
	sessions      map[string]bool
	pulled, tests int
}

// pullFleet runs a core with its default configuration in virtual time.
type pullFleet struct {
	simulation
	lock     sync.Mutex
	all      []*pullEngine
	requests int
	lost     bool // no pull arrives
}

func runPullFleet(t *testing.T, engines int, prepare, run func(*pullFleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &pullFleet{simulation: simulation{T: t}}
		for range engines {
			f.add()
		}
		f.all[0].holds = true
		f.all[0].draining = true
		if prepare != nil {
			prepare(f)
		}
		f.transport = f
		f.workers = f.listWorkers
		f.query = f.score
		f.start()
		time.Sleep(3 * time.Second)
		run(f)
	})
}

func (f *pullFleet) add() *pullEngine {
	name := fmt.Sprint("e", len(f.all))
	e := &pullEngine{name: name, weights: "/weights", adapter: "/adapter", version: "0.36.0", sessions: map[string]bool{}}
	e.fingerprint = "vllm-0.36.0-aaaaaaaa"
	e.logprob = -1
	f.all = append(f.all, e)
	return e
}

func (f *pullFleet) change(change func()) {
	f.lock.Lock()
	defer f.lock.Unlock()
	change()
}

func (e *pullEngine) host() string { return cmp.Or(e.servingHost, e.name) }

func (f *pullFleet) engine(host string) *pullEngine {
	if i := slices.IndexFunc(f.all, func(e *pullEngine) bool { return e.host() == host }); i >= 0 {
		return f.all[i]
	}
	return nil
}

func (f *pullFleet) listWorkers(w http.ResponseWriter, _ *http.Request) {
	f.lock.Lock()
	defer f.lock.Unlock()
	var workers []api.Worker
	for _, e := range f.all {
		rank := api.Listener{Status: "active", Registration: api.Registration{ServingURL: "http://" + e.host(), PullAddress: e.pullAddress}}
		if e.streamFault != "" {
			rank.Status = "pending"
			rank.LastError = e.streamFault
		}
		workers = append(workers, api.Worker{
			Instance: api.ID(e.name), Model: "m", Group: "default", BlockSize: 16, Draining: e.draining, Listeners: map[string]api.Listener{"0": rank},
		})
	}
	_ = json.NewEncoder(w).Encode(workers) // the core reports a broken response
}

func (f *pullFleet) score(w http.ResponseWriter, _ *http.Request) {
	f.lock.Lock()
	defer f.lock.Unlock()
	scores := api.Scores{Instances: map[string]api.Score{}}
	for _, e := range f.all {
		if e.holds {
			scores.Instances[e.name] = api.Score{
				CPU: pulledPrefix, Disk: pulledPrefix, DP: map[string]uint64{"0": 0}, Prefixes: map[string]api.Prefixes{"0": {CPU: pulledPrefix}},
			}
		}
	}
	_ = json.NewEncoder(w).Encode(scores) // the core reports a broken response
}

// RoundTrip answers the core's own calls to the engines.
func (f *pullFleet) RoundTrip(r *http.Request) (*http.Response, error) {
	f.lock.Lock()
	e := f.engine(r.URL.Host)
	state := e.state
	status, body := http.StatusOK, "{}"
	if state == running {
		status, body = f.answer(e, r)
	}
	f.lock.Unlock()
	switch state {
	case frozen:
		<-r.Context().Done()
		return nil, r.Context().Err()
	case killed:
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func (f *pullFleet) answer(e *pullEngine, r *http.Request) (status int, body string) {
	switch path := r.URL.Path; {
	case path == "/v1/models":
		body = fmt.Sprintf(`{"data":[{"id":"m","owned_by":"vllm","root":%q},{"id":"a","parent":"m","root":%q}]}`, e.weights, e.adapter)
	case path == "/version":
		body = fmt.Sprintf(`{"version":%q}`, e.version)
	case path == "/metrics":
		body = fmt.Sprintf("vllm:prompt_tokens_cached_by_source_total{source=\"p2p\"} %d\n# TYPE vllm:kv_offload_config_info gauge\n", e.pulled)
		if e.stepped {
			body += `vllm:kv_offload_config_info{tier="1:p2p"} 1.0` + "\n"
		}
	case path == request.CompletionsPath:
		text, _ := io.ReadAll(r.Body) // it is in memory
		if gjson.GetBytes(text, "logprobs").Exists() {
			return e.sample()
		}
		e.stepped = true
		e.tests++
		f.connect(e, gjson.GetBytes(text, "kv_transfer_params.remote_kv_source.remote_host").Str)
	case path == "/health", path == "/weight_info" && e.development:
	default:
		return http.StatusNotFound, ""
	}
	return http.StatusOK, body
}

func (e *pullEngine) sample() (status int, body string) {
	if e.logprob == 0 {
		return http.StatusBadRequest, ""
	}
	const form = `{"system_fingerprint":%q,"choices":[{"index":0,"logprobs":{"top_logprobs":[{"a":%g}]}}]}`
	return http.StatusOK, fmt.Sprintf(form, e.fingerprint, e.logprob)
}

// connect opens an engine's session with a host, and reports whether it was open already.
func (f *pullFleet) connect(e *pullEngine, host string) (wasOpen bool) {
	source := f.engine(host)
	if source == nil || source.state != running {
		return false
	}
	wasOpen = e.sessions[host] && source.sessions[e.host()]
	e.sessions[host] = true
	source.sessions[e.host()] = true
	return wasOpen
}

// moved is the outcome of a request with a new prompt.
type moved struct {
	target, source    string
	predicted, cached int
}

func (f *pullFleet) move(adapter bool) (m moved) {
	f.requests++
	route, refusal := f.route(simRequest{session: uint32(f.requests), tokens: 3000, adapter: adapter})
	if refusal != nil {
		f.Fatal(refusal)
	}
	a := route.Next()
	m = moved{target: a.target.Worker, predicted: a.predicted.Tokens}
	usage := `{"usage":{"completion_tokens":1}}`
	f.change(func() {
		e := f.engine(a.URL().Host)
		if source := a.booking.Source; source != nil {
			m.source = source.Worker
			if f.connect(e, source.Peer.Source.Host) && !f.lost {
				m.cached = pulledPrefix
			}
		}
		e.pulled += m.cached
		if !e.hidesHits {
			usage = fmt.Sprintf(`{"usage":{"completion_tokens":1,"prompt_tokens_details":{"cached_tokens":%d}}}`, m.cached)
		}
	})
	time.Sleep(100 * time.Millisecond)
	a.Responded(http.StatusOK)
	a.Observe([]byte(usage))
	a.End(Completed, nil)
	return m
}

// moveFor sends requests for a while, and counts those that name a source and those whose pull arrives.
func (f *pullFleet) moveFor(d time.Duration) (named, arrived int) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(400 * time.Millisecond) {
		m := f.move(false)
		if m.source != "" {
			named++
		}
		if m.cached > 0 {
			arrived++
		}
	}
	return named, arrived
}

func (f *pullFleet) wantPulls(requests int) {
	f.Helper()
	for range requests {
		if m := f.move(false); m.predicted != pulledPrefix || m.cached != pulledPrefix {
			f.Fatalf("got %+v, want a predicted pull", m)
		}
	}
}

// reported returns the ranks for which a row of the router's report has a property.
func (f *pullFleet) reported(has func(api.EngineReport) bool) string {
	_, _, rows := f.core.scheduler.Snapshot(false)
	var names []string
	for _, row := range rows {
		if has(row) {
			names = append(names, row.Instance)
		}
	}
	return strings.Join(names, " ")
}

func (f *pullFleet) doubted() string {
	return f.reported(func(e api.EngineReport) bool { return e.Doubt == api.DoubtPullsFail })
}

func TestFirstRequestBetweenTwoEnginesPulls(t *testing.T) {
	runPullFleet(t, 4, nil, func(f *pullFleet) {
		f.wantPulls(12)
		if f.all[0].tests != 1 {
			f.Errorf("the drained engine got %d requests, want only the one that makes it list its tiers", f.all[0].tests)
		}
		if got := f.reported(func(e api.EngineReport) bool { return e.PullSource || e.Doubt != "" }); got != "e0" {
			f.Errorf("the sources and the ranks in doubt are %q", got)
		}
	})
}

func TestNewEngineTakesItsShareByPulling(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		f.change(func() { f.add() })
		time.Sleep(4 * time.Second)
		f.wantPulls(10)
		if pulls := f.all[2].pulled / pulledPrefix; pulls < 4 {
			f.Errorf("the new engine made %d of 10 pulls", pulls)
		}
	})
}

func TestLargeFleetKeepsFewSessions(t *testing.T) {
	runPullFleet(t, 80, nil, func(f *pullFleet) {
		time.Sleep(5 * time.Second)
		f.wantPulls(40)
		f.change(func() {
			for _, e := range f.all {
				if len(e.sessions) != 2*scheduler.PartnersPerSide {
					f.Errorf("%s has %d sessions", e.name, len(e.sessions))
				}
			}
		})
	})
}

func TestDeadSourceIsNotNamed(t *testing.T) {
	for name, state := range map[string]processState{"frozen": frozen, "killed": killed} {
		for _, busy := range []time.Duration{0, 700 * time.Millisecond, 1900 * time.Millisecond, 5 * time.Second} {
			t.Run(fmt.Sprint(name, " after ", busy), func(t *testing.T) {
				runPullFleet(t, 3, nil, func(f *pullFleet) {
					f.wantPulls(1)
					f.moveFor(busy)
					f.change(func() { f.all[0].state = state })
					f.moveFor(2500 * time.Millisecond)
					if named, _ := f.moveFor(20 * time.Second); named > 0 {
						f.Errorf("%d requests named the source after 3 s", named)
					}
					f.change(func() {
						f.all[0].state = running
						clear(f.all[0].sessions)
					})
					time.Sleep(70 * time.Second) // the longest ejection
					f.wantPulls(6)
				})
			})
		}
	}
}

// A stalled transfer looks like a wrong address, except that it delays its request.
func TestFailingPullsAreReportedAndRarelyTried(t *testing.T) {
	for _, hidesHits := range []bool{false, true} {
		t.Run(fmt.Sprint("hidden hits ", hidesHits), func(t *testing.T) {
			prepare := func(f *pullFleet) { f.all[1].hidesHits = hidesHits }
			runPullFleet(t, 2, prepare, func(f *pullFleet) {
				f.wantPulls(3)
				time.Sleep(time.Second)
				f.change(func() { f.lost = true })
				if named, _ := f.moveFor(time.Minute); named > 8 || f.doubted() != "e0 e1" {
					f.Errorf("%d of 120 requests named the source, and the ranks in doubt are %q", named, f.doubted())
				}
				if m := f.move(false); m.predicted != 0 {
					f.Errorf("a failing pair is predicted to pull: %+v", m)
				}
				if out := f.reported(func(e api.EngineReport) bool { return e.Out != "" && e.Out != api.OutDraining }); out != "" {
					f.Errorf("failed pulls took %s out of service", out)
				}
				f.change(func() { f.lost = false })
				f.moveFor(70 * time.Second)
				f.wantPulls(3)
				if f.doubted() != "" {
					f.Errorf("the doubt about %s outlasts the fault", f.doubted())
				}
			})
		})
	}
}

func TestMisspelledAddressIsReportedUntilItIsCorrected(t *testing.T) {
	runPullFleet(t, 4, func(f *pullFleet) { f.all[0].pullAddress = "misspelled" }, func(f *pullFleet) {
		if _, arrived := f.moveFor(2 * time.Second); arrived > 0 || f.doubted() != "e0" {
			f.Errorf("%d pulls arrived, and the ranks in doubt are %q", arrived, f.doubted())
		}
		f.change(func() { f.all[0].pullAddress = "e0:5710" })
		time.Sleep(4 * time.Second)
		if f.doubted() != "" {
			f.Errorf("the doubt about %s outlasts the address", f.doubted())
		}
		f.wantPulls(6)
	})
}

func TestOneEvictionCostsOnePrediction(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		for range 4 {
			f.change(func() { f.lost = true })
			f.move(false)
			f.change(func() { f.lost = false })
			if m := f.move(false); m.cached == 0 || f.doubted() != "" {
				f.Fatalf("after one miss: %+v, and the ranks in doubt are %q", m, f.doubted())
			}
			f.wantPulls(1)
		}
	})
}

// Otherwise drain --wait would end, although the other conversations can still pull.
func TestDrainedEngineRemainsASourceAfterOneEviction(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		f.change(func() { f.lost = true })
		for _, want := range []string{"e0", ""} {
			f.move(false)
			if got := f.reported(func(e api.EngineReport) bool { return e.PullSource }); got != want {
				f.Errorf("the sources are %q, want %q", got, want)
			}
		}
	})
}

func TestReportCountsAPullAsPulledAndItsMissAsHeldElsewhere(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		f.wantPulls(2)
		f.change(func() { f.lost = true })
		f.move(false)
		want := api.ModelReport{Model: "m", PromptTokens: 9000, ReportedPromptTokens: 9000, PulledTokens: 2 * pulledPrefix, OtherWorkerTokens: pulledPrefix}
		if got, _ := f.core.models.take(); len(got) != 1 || got[0] != want {
			f.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestNoPullFromAnUnsuitableSource(t *testing.T) {
	for name, prepare := range map[string]func(source, target *pullEngine){
		"other weights":              func(source, _ *pullEngine) { source.weights = "/other" },
		"another revision":           func(source, _ *pullEngine) { source.fingerprint = "vllm-0.36.0-bbbbbbbb" },
		"new weights at the path":    func(_, target *pullEngine) { target.logprob = -1.5 },
		"no evidence of the weights": func(source, target *pullEngine) { source.logprob, target.logprob = 0, 0 },
		"old source":                 func(source, _ *pullEngine) { source.version = "0.35.1" },
		"old target":                 func(_, target *pullEngine) { target.version = "0.35.1" },
		"weights that can be set":    func(source, _ *pullEngine) { source.development = true },
		"nothing in host memory":     func(source, _ *pullEngine) { source.holds = false },
		"the target's own address":   func(_, target *pullEngine) { target.pullAddress = "e0" },
		"one host with default port": func(source, target *pullEngine) { source.servingHost, target.servingHost = "h:1", "h:2" },
	} {
		t.Run(name, func(t *testing.T) {
			runPullFleet(t, 2, func(f *pullFleet) { prepare(f.all[0], f.all[1]) }, func(f *pullFleet) {
				if named, _ := f.moveFor(5 * time.Second); named > 0 {
					f.Errorf("%d requests named a source", named)
				}
			})
		})
	}
}

// A rolling update restarts an engine at its URL, with other weights at the same path.
func TestRestartedEngineMustShowItsWeightsAgain(t *testing.T) {
	for witness, stop := range map[string]func(*pullEngine){
		"a probe":   func(e *pullEngine) { e.state = killed },
		"the index": func(e *pullEngine) { e.streamFault = "connection refused" }, // a large fleet's idle engines are rarely probed
	} {
		for restarted, role := range []string{"source", "target"} {
			t.Run(witness+" sees the "+role, func(t *testing.T) {
				runPullFleet(t, 2, nil, func(f *pullFleet) {
					e := f.all[restarted]
					restart := func(logprob float64) {
						f.change(func() { stop(e) })
						time.Sleep(12 * time.Second)
						f.change(func() {
							e.state = running
							e.streamFault = ""
							e.logprob = logprob
							clear(e.sessions)
						})
					}
					f.wantPulls(1)
					restart(-1.5)
					if named, _ := f.moveFor(80 * time.Second); named > 0 {
						f.Errorf("%d requests named a source with other weights", named)
					}
					restart(-1.01)
					time.Sleep(70 * time.Second) // the longest ejection
					f.wantPulls(3)
				})
			})
		}
	}
}

// Two engines may have read the same path before and after its adapter was replaced.
func TestAdapterIsNeverPulled(t *testing.T) {
	for _, path := range []string{"/adapter", "/other", ""} {
		runPullFleet(t, 2, func(f *pullFleet) { f.all[0].adapter = path }, func(f *pullFleet) {
			if m := f.move(true); m.source != "" {
				f.Errorf("with the source's adapter from %q: %+v", path, m)
			}
			f.wantPulls(1)
		})
	}
}

func TestFallbackOfAPullIsNeitherItsSourceNorOtherWeights(t *testing.T) {
	prepare := func(f *pullFleet) {
		f.all[0].draining = false
		f.all[3].weights = "/other"
		f.all[4].logprob = -1.5
	}
	runPullFleet(t, 5, prepare, func(f *pullFleet) {
		for session := range uint32(50) { // the requests stay in flight, until one moves away from the source
			route, _ := f.route(simRequest{session: session, tokens: 3000})
			a := route.Next()
			defer a.End(Withheld, nil)
			if a.booking.Source == nil {
				continue
			}
			engines := f.core.scheduler.Fallbacks(&route.request, 4, a.interchangeable)
			if len(engines) != 1 || !slices.Contains([]string{"e1", "e2"}, engines[0].URL.Host) {
				f.Errorf("a pull by %s has %d fallbacks", a.target.Worker, len(engines))
			}
			return
		}
		f.Error("no request left the busy source")
	})
}
