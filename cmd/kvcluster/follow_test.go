package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// The subtests mostly wait, so they share one environment and run in parallel.
func TestRegistrationFollowsItsEngine(t *testing.T) {
	testtier.System.Require(t)
	cleanEnvironment(t)
	for name, test := range map[string]func(*testing.T){
		"another model":        testEngineReturnsWithAnotherModel,
		"before the index":     testRouterSeesAnotherModelBeforeTheIndex,
		"alias":                testAliasOutlastsNewWeights,
		"block size":           testFleetChangesItsBlockSize,
		"ranks":                testEngineChangesItsRanks,
		"pod":                  testPodFollowsItsEngine,
		"weights from a disk":  testSGLangKeepsItsNameWithNewWeights,
		"sleep, by a node":     func(t *testing.T) { testSleepingEngineIsInDoubt(t, false) },
		"sleep, by a router":   func(t *testing.T) { testSleepingEngineIsInDoubt(t, true) },
		"adapter, by a node":   func(t *testing.T) { testAdapterComesFromAnotherPath(t, false) },
		"adapter, by a router": func(t *testing.T) { testAdapterComesFromAnotherPath(t, true) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

// launch is the command line of a describedEngine.
type launch struct {
	name, path string
	blockSize  int // 0 = 4
	sglang     bool
	keyed      bool // vLLM's API key, which protects only its model list here
}

// describedEngine is a mock engine that describes itself as vLLM or SGLang does. Like SGLang, it answers a request
// for any model. The header X-Model names the one that has answered.
type describedEngine struct {
	launch
	ranks                     []mockEngine
	reportedRanks, lists      atomic.Int32
	updatedPath               atomic.Pointer[string] // after SGLang's /update_weights_from_disk
	adapterPath               atomic.Pointer[string] // of the adapter "sql"; nil = it is not loaded
	asleep, noMetrics, locked atomic.Bool            // locked is launch.keyed, from some time on
	requests                  [2]atomic.Int32        // by rank
}

// launch replaces the engine, and closes the connections of the previous one as the end of its process would.
func (s *engineSlot) launch(l launch) *describedEngine {
	e := &describedEngine{launch: l}
	for range e.requests {
		e.ranks = append(e.ranks, startMockEngine(s.t, mockengine.Config{Model: l.name, BlockSize: cmp.Or(l.blockSize, 4), Buffer: 1000}))
	}
	e.reportedRanks.Store(1)
	e.locked.Store(l.keyed)
	s.kill()
	s.CloseClientConnections()
	s.stop = func() {
		for _, rank := range e.ranks {
			rank.Close()
		}
	}
	s.handler.Store(new(http.HandlerFunc(e.ServeHTTP)))
	return e
}

func (e *describedEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	rank, _ := strconv.Atoi(r.Header.Get("X-Data-Parallel-Rank"))   // without the header, it is 0
	reply := func(body any) { _ = json.NewEncoder(w).Encode(body) } // fails only if the client is gone
	switch path := r.URL.Path; {
	case path == "/v1/models" && e.locked.Load() && r.Header.Get("Authorization") == "":
		w.WriteHeader(http.StatusUnauthorized)
	case path == "/v1/models":
		defer e.lists.Add(1)
		reply(map[string]any{"data": e.cards()})
	case path == "/server_info" && e.sglang:
		reply(e.serverInfo())
	case path == "/ready" && e.sglang:
	case e.sglang && (path == "/kv_event_sources" || path == "/metrics"), path == "/metrics" && e.noMetrics.Load():
		http.NotFound(w, r)
	case path == "/kv_event_sources":
		sources := map[int32]any{}
		for rank := range e.reportedRanks.Load() {
			sources[rank] = e.source(rank)
		}
		reply(sources)
	case path == "/is_sleeping" && !e.sglang:
		reply(map[string]bool{"is_sleeping": e.asleep.Load()})
	case path == "/metrics":
		fmt.Fprint(w, e.metrics())
	default:
		if strings.HasSuffix(path, "/completions") {
			e.requests[rank].Add(1)
			w.Header().Set("X-Model", e.name)
		}
		e.ranks[rank].ServeHTTP(w, r)
	}
}

func (e *describedEngine) cards() []map[string]string {
	base := map[string]string{"id": e.name, "root": e.path, "owned_by": "vllm"}
	if e.sglang {
		listed := *cmp.Or(e.updatedPath.Load(), &e.name)
		base = map[string]string{"id": listed, "root": listed, "owned_by": "sglang"}
	}
	if path := e.adapterPath.Load(); path != nil {
		return []map[string]string{base, {"id": "sql", "root": *path, "parent": base["id"], "owned_by": base["owned_by"]}}
	}
	return []map[string]string{base}
}

func (e *describedEngine) source(rank int32) map[string]string {
	response := httptest.NewRecorder()
	e.ranks[rank].ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/kv_event_sources", nil))
	var sources map[string]map[string]string
	_ = json.Unmarshal(response.Body.Bytes(), &sources) // the mock has written it
	return sources["0"]
}

func (e *describedEngine) serverInfo() map[string]any {
	source := e.source(0)
	port := func(key string) json.Number {
		u, _ := url.Parse(source[key]) // the mock has written it
		return json.Number(u.Port())
	}
	return map[string]any{"version": "1.0.1", "served_model_name": e.name, "model_path": e.path, "kv_events": map[string]any{
		"endpoint_host":             "*",
		"endpoint_port_base":        port("endpoint"),
		"replay_endpoint_port_base": port("replay_endpoint"),
		"topic":                     source["topic"],
		"block_size":                cmp.Or(e.blockSize, 4),
		"dp_size":                   1,
	}}
}

func (e *describedEngine) metrics() string {
	offloaded := 0
	if e.asleep.Load() {
		offloaded = 1
	}
	return fmt.Sprintf(`vllm:cache_config_info{block_size="%d",engine="0"} 1.0
vllm:num_requests_running{engine="0",model_name=%[2]q} 0.0
vllm:engine_sleep_state{engine="0",model_name=%[2]q,sleep_state="awake"} %[3]d.0
vllm:engine_sleep_state{engine="0",model_name=%[2]q,sleep_state="weights_offloaded"} %[4]d.0
vllm:engine_sleep_state{engine="0",model_name=%[2]q,sleep_state="discard_all"} 0.0
`, cmp.Or(e.blockSize, 4), e.name, 1-offloaded, offloaded)
}

// startHost returns a router whose node has no worker.
func startHost(t *testing.T) *runningRouter {
	return startRouter(t, "proxy", anyNodePort, "--group=host", newEngineSlot(t).URL)
}

// wantOnly fails unless new conversations for a name are all answered by one model.
func (r *runningRouter) wantOnly(name, model string) {
	r.t.Helper()
	for i := range 20 {
		if got := r.chat(name, fmt.Sprint("chat ", i)); !strings.HasPrefix(got, "200") || !strings.Contains(got, "X-Model:["+model+"]") {
			r.t.Fatalf("a chat for %s is not answered by %s: %s", name, model, got)
		}
	}
}

// Both models are mounted at one path, as in containers.
func testEngineReturnsWithAnotherModel(t *testing.T) {
	host := startHost(t)
	p := startRouter(t, "proxy", "--server", host.node)
	for kind, l := range map[string]launch{"vllm": {}, "keyed": {keyed: true}, "sglang": {sglang: true}} {
		old, other := kind+"-old", kind+"-new"
		slots := []*engineSlot{newEngineSlot(t), newEngineSlot(t), newEngineSlot(t)}
		for i, s := range slots {
			s.launch(launch{name: old, path: "/model", sglang: l.sglang})
			ok(t, "register", fmt.Sprint(kind, i), s.URL, "--count-copies", "-s", host.node)
		}
		ok(t, "drain", kind+"2", "-s", host.node)
		await(t, func() string { return p.call("/metrics", "") + p.chat(old, "a") }, "X-Model:["+old+"]")

		l.name = other
		l.path = "/model"
		slots[1].launch(l)
		slots[2].launch(l)
		if !l.keyed { // the proxy has no key, and vLLM itself refuses other names
			p.wantOnly(old, old)
		}
		await(t, func() string { return host.workers() },
			fmt.Sprintf("%s1 %s block=4 ranks=1 draining=false", kind, other), fmt.Sprintf("%s2 %s block=4 ranks=1 draining=true", kind, other))
		if rank := ranksAt(t, host.node)[kind+"1"]; !rank.CountCopies {
			t.Errorf("%s has lost its settings: %+v", kind, rank)
		}
		if !l.keyed {
			p.awaitHit(other)
			p.wantOnly(old, old)
			p.wantOnly(other, other)
		}
	}
}

// No node follows a registration by endpoint, so the router alone must notice the change.
func testRouterSeesAnotherModelBeforeTheIndex(t *testing.T) {
	host := startHost(t)
	slots := []*engineSlot{newEngineSlot(t), newEngineSlot(t)}
	for i, s := range slots {
		e := s.launch(launch{name: "old", sglang: true})
		ok(t, "register", fmt.Sprint("e", i), e.source(0)["endpoint"], "-m", "old", "-b", "4", "--serving-url", s.URL, "-s", host.node)
	}
	p := startRouter(t, "proxy", "--server", host.node, "--probe-interval=1h")
	await(t, func() string { return p.chat("old", "a") }, "200 OK")
	p.wantOnly("old", "old")
	slots[1].launch(launch{name: "new", sglang: true})
	p.wantOnly("old", "old")
	await(t, func() string { return p.chat("new", "a") }, "X-Model:[new]")

	slots[0].launch(launch{name: "new", sglang: true})
	for range 5 {
		if got := p.chat("old", "a"); !strings.Contains(got, "no_workers") {
			t.Fatalf("without an engine of the model: %s", got)
		}
	}
}

func testAliasOutlastsNewWeights(t *testing.T) {
	host := startHost(t)
	plain, chosen := newEngineSlot(t), newEngineSlot(t)
	for _, s := range []*engineSlot{plain, chosen} {
		s.launch(launch{name: "m", path: "/v1", sglang: true})
	}
	ok(t, "register", plain.URL, "--model=prod", "-s", host.node)
	ok(t, "register", "chosen", chosen.URL, "--model=prod", "--model-path=/pooled", "-s", host.node)
	p := startRouter(t, "proxy", "--server", host.node, plain.URL)
	await(t, func() string { return p.chat("prod", "a") }, "200 OK")

	var endpoints []string
	for _, s := range []*engineSlot{plain, chosen} {
		source := s.launch(launch{name: "m", path: "/v2", sglang: true}).source(0)
		endpoints = append(endpoints, source["endpoint"])
	}
	await(t, func() string {
		ranks := ranksAt(t, host.node)
		a, b := ranks[plain.id()], ranks["chosen"]
		return fmt.Sprintln(a.Endpoint, a.ModelPath, b.Endpoint, b.ModelPath) + host.workers()
	}, fmt.Sprintln(endpoints[0], "/v2", endpoints[1], "/pooled"), plain.id()+" prod ", "chosen prod ")
	p.wantOnly("prod", "m")

	chosen.launch(launch{name: "other", path: "/v2", sglang: true})
	p.wantOnly("prod", "m")
	await(t, func() string { return host.workers() }, "chosen other ")
}

func testFleetChangesItsBlockSize(t *testing.T) {
	host := startHost(t)
	slots := []*engineSlot{newEngineSlot(t), newEngineSlot(t)}
	for i, s := range slots {
		s.launch(launch{name: "m"})
		ok(t, "register", fmt.Sprint("e", i), s.URL, "-s", host.node)
	}
	p := startRouter(t, "proxy", "--server", host.node)
	first := slots[0].launch(launch{name: "m", blockSize: 8})
	await(t, func() string { return host.workers() }, "e0:unindexed m ")
	chats := 0
	awaitTrue(t, func() string {
		chats++
		if p.chat("m", fmt.Sprint("chat ", chats)); first.requests[0].Load() == 0 {
			return "the engine with the new block size gets no request"
		}
		return ""
	})
	slots[1].launch(launch{name: "m", blockSize: 8})
	await(t, func() string { return fmt.Sprintln(len(ranksAt(t, host.node)), "in all") + host.workers() }, "2 in all", "e0 m block=8", "e1 m block=8")
	p.awaitHit("m")
}

// The first rank keeps its ports, so no stream fails.
func testEngineChangesItsRanks(t *testing.T) {
	host := startHost(t)
	s := newEngineSlot(t)
	e := s.launch(launch{name: "m"})
	ok(t, "register", "e", s.URL, "-s", host.node)
	p := startRouter(t, "proxy", "--server", host.node)
	p.awaitHit("m")
	chats := 0
	for _, ranks := range []int32{2, 1} {
		e.reportedRanks.Store(ranks)
		await(t, func() string { return host.workers() }, fmt.Sprint("e m block=4 ranks=", ranks))
		awaitTrue(t, func() string {
			before := e.requests[1].Load()
			for range 20 {
				chats++
				p.chat("m", fmt.Sprint("chat ", chats))
			}
			if got := e.requests[1].Load() - before; got > 0 != (ranks == 2) {
				return fmt.Sprintf("with %d ranks, the second gets %d of 20 requests", ranks, got)
			}
			return ""
		})
	}
}

func testSGLangKeepsItsNameWithNewWeights(t *testing.T) {
	s := newEngineSlot(t)
	e := s.launch(launch{name: "m", path: "/step-1", sglang: true})
	before := startRouter(t, "proxy", anyNodePort, s.URL)
	before.awaitHit("m")
	e.updatedPath.Store(new("/step-2"))
	e.adapterPath.Store(new("/sql")) // it shows when a router has read the new list
	after := startRouter(t, "proxy", anyNodePort, s.URL)
	for _, p := range []*runningRouter{before, after} {
		await(t, func() string { return p.call("/v1/models", "") }, ":sql")
		if list := p.call("/v1/models", ""); !strings.Contains(list, `"id":"m:sql"`) || strings.Contains(list, `"id":"/step-2`) {
			t.Errorf("models: %s", list)
		}
		p.wantOnly("m", "m")
		if workers := parsed[[]api.Worker](t, ok(t, "workers", "--json", "-s", p.node)); len(workers) != 1 || workers[0].Model != "m" {
			t.Errorf("workers: %+v", workers)
		}
	}
}

// cachedFleet is two registered engines, each of which has cached a prompt.
type cachedFleet struct {
	*runningRouter // the host of their node
	engines        [2]*describedEngine
}

func startCachedFleet(t *testing.T, prepare func(*describedEngine)) *cachedFleet {
	f := &cachedFleet{runningRouter: startRouter(t, "proxy", anyNodePort, "--node-flag=probe-after=200ms", "--group=host", newEngineSlot(t).URL)}
	for i := range f.engines {
		s := newEngineSlot(t)
		f.engines[i] = s.launch(launch{name: "m"})
		ok(t, "register", fmt.Sprint("e", i), s.URL, "-s", f.node)
		prepare(f.engines[i])
		f.engines[i].complete("[1,2,3,4,5]")
	}
	await(t, f.doubts, "e0: 4 [], e1: 4 []")
	return f
}

func (e *describedEngine) complete(tokens string) {
	body := fmt.Sprintf(`{"model":%q,"max_tokens":1,"prompt":%s}`, e.name, tokens)
	e.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/completions", strings.NewReader(body)))
}

// doubts returns the score of the cached prompt at each engine, and the reasons of its doubts.
func (f *cachedFleet) doubts() string {
	scores := parsed[api.Scores](f.t, ok(f.t, "query", "--json", "-m", "m", "-t", "1,2,3,4,5", "-s", f.node))
	var parts []string
	for _, id := range []string{"e0", "e1"} {
		var reasons []string
		for _, d := range ranksAt(f.t, f.node)[id].Doubts {
			reasons = append(reasons, d.Reason)
		}
		parts = append(parts, fmt.Sprintf("%s: %d %v", id, scores.Instances[id].GPU, reasons))
	}
	return strings.Join(parts, ", ")
}

// The node cannot see the sleep of an engine without metrics.
func testSleepingEngineIsInDoubt(t *testing.T, router bool) {
	f := startCachedFleet(t, func(e *describedEngine) { e.noMetrics.Store(router) })
	if router {
		startRouter(t, "proxy", "--server", f.node)
	}
	f.engines[0].asleep.Store(true)
	await(t, f.doubts, "e0: 4 [asleep], e1: 4 []")
	f.engines[0].asleep.Store(false)
	if !router { // the clear waits for a step, which a router would have the engine run
		f.awaitLists(f.engines[0])
		if got := f.doubts(); !strings.Contains(got, "asleep") {
			t.Errorf("before the engine's next step: %s", got)
		}
		f.engines[0].complete("[6,7,8,9,10]")
	}
	await(t, f.doubts, "e0: 4 [], e1: 4 []")
}

// awaitLists returns once an engine's present model list has been read.
func (f *cachedFleet) awaitLists(e *describedEngine) {
	before := e.lists.Load()
	eventually(f.t, "the engine's models are not read", func() bool { return e.lists.Load() >= before+3 })
}

// The node cannot see the adapters of an engine with an API key.
func testAdapterComesFromAnotherPath(t *testing.T, router bool) {
	f := startCachedFleet(t, func(e *describedEngine) {
		e.locked.Store(router)
		e.adapterPath.Store(new("/v1"))
	})
	if router {
		key := filepath.Join(t.TempDir(), "key")
		if err := os.WriteFile(key, []byte("secret"), 0o600); err != nil {
			t.Fatal(err)
		}
		startRouter(t, "proxy", "--server", f.node, "--engine-key-file", key)
	}
	for _, paths := range [][2]*string{{new("/v1"), new("/v1")}, {nil, nil}, {new("/v2"), new("/v1")}} {
		for i, e := range f.engines {
			e.adapterPath.Store(paths[i])
		}
		f.awaitLists(f.engines[0])
	}
	await(t, f.doubts, "e0: 4 [adapter_unproved], e1: 4 []")
}

// The pod does not change, as when only its container restarts.
func testPodFollowsItsEngine(t *testing.T) {
	host := startHost(t)
	s := newEngineSlot(t)
	s.launch(launch{name: "old", path: "/model"})
	ip, port, _ := net.SplitHostPort(s.Listener.Addr().String())
	kube := newFakeAPIServer(t)
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "1", ip: ip, annotations: map[string]string{"kvcluster/http-port": port}})
	kube.discover(t, host.node, "--resync", "1s")
	workers := func() string { return host.workers() }
	await(t, workers, "k8s/a/e/1 old block=4 ranks=1")

	e := s.launch(launch{name: "new", path: "/model", blockSize: 8})
	await(t, workers, "k8s/a/e/1 new block=8 ranks=1")
	for _, ranks := range []int32{2, 1} {
		e.reportedRanks.Store(ranks)
		await(t, workers, fmt.Sprint("k8s/a/e/1 new block=8 ranks=", ranks))
	}
	s.launch(launch{name: "new", path: "/step-2", blockSize: 8})
	await(t, func() string { return ranksAt(t, host.node)["k8s/a/e/1"].ModelPath }, "/step-2")
}
