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
