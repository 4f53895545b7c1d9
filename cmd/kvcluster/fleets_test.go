package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func (s *engineSlot) pod(name string) fakePod {
	_, port, _ := strings.Cut(s.id(), ":")
	return fakePod{namespace: "a", name: name, uid: name, ip: "127.0.0.1", annotations: map[string]string{"kvcluster/http-port": port}}
}

// override answers one path in the running engine's place. An empty body stands for status 404.
func (s *engineSlot) override(path, body string) *engineSlot {
	inner := *s.handler.Load()
	s.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != path:
			inner(w, r)
		case body == "":
			http.NotFound(w, r)
		default:
			fmt.Fprint(w, body)
		}
	})))
	return s
}

// startOld starts an engine that does not report its publisher, like vLLM before 0.31.
func (s *engineSlot) startOld() (eventsPort, replayPort string) {
	s.start("m", 4, "")
	w := httptest.NewRecorder()
	(*s.handler.Load())(w, httptest.NewRequest("GET", "/kv_event_sources", nil))
	s.override("/kv_event_sources", "")
	ports := regexp.MustCompile(`:(\d+)"`).FindAllStringSubmatch(w.Body.String(), 2)
	return ports[0][1], ports[1][1]
}

func (r *runningRouter) status() string {
	_, out, _ := kvcluster(r.t, "status", "--details", "-s", r.node)
	return strings.Join(strings.Fields(out), " ")
}

func (r *runningRouter) awaitWorker(id string) {
	r.t.Helper()
	n := 0
	await(r.t, func() string { n++; return r.chat("m", fmt.Sprint("conversation ", n)) }, "200 OK", "Worker:["+strings.ReplaceAll(id, "/", "%2F")+"]")
}

// awaitRegistered waits for exactly these workers and drains, without the engines that routers have reported.
func awaitRegistered(t *testing.T, node, want string) {
	t.Helper()
	await(t, func() string {
		var got []string
		for _, w := range parsed[[]api.Worker](t, ok(t, "workers", "--json", "-s", node)) {
			if len(w.Listeners) > 0 {
				got = append(got, fmt.Sprintf("%s%v", w.Instance, w.DrainedBy))
			}
		}
		slices.Sort(got)
		return "<" + strings.Join(got, " ") + ">"
	}, "<"+want+">")
}

func TestFleets(t *testing.T) {
	cleanEnvironment(t)
	for name, test := range map[string]func(*testing.T){
		"pods change their block size":    testPodsChangeTheirBlockSize,
		"URLs change their block size":    testURLsChangeTheirBlockSize,
		"pods without usable events":      testPodsWithoutUsableEvents,
		"old vLLM gets scores in a step":  testOldVLLMGetsScoresInOneStep,
		"labeled vLLM pods are served":    testLabeledPodsAreServed,
		"disaggregated SGLang is refused": testDisaggregatedSGLangIsNamed,
		"a disabled render route is told": testDisabledRenderRouteIsLogged,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

func testPodsChangeTheirBlockSize(t *testing.T) {
	node, kube := serve(t), newFakeAPIServer(t)
	old, next, held := newEngineSlot(t).start("m", 4, "").pod("old"), newEngineSlot(t).start("m", 8, "").pod("new"), newEngineSlot(t).start("m", 8, "").pod("held")
	kube.apply("ADDED", old)
	log := kube.discover(t, node, "--resync", "1h")
	p := startRouter(t, "proxy", "-s", node)
	p.awaitHit("m")

	kube.apply("ADDED", next)
	kube.apply("ADDED", held)
	p.awaitWorker("k8s/a/new/new:unindexed")
	p.awaitWorker("k8s/a/held/held:unindexed")
	awaitLog(t, log, "it gets scores once the workers with blocks of 4 are gone")
	await(t, p.status, "2 engines without cache scores", "stands in for an engine")
	if text := p.status(); strings.Contains(text, "failed stream") || strings.Contains(text, "no publisher") {
		t.Errorf("the stream of a stand-in counts as a fault: %s", text)
	}
	ok(t, "drain", "k8s/a/held/held:unindexed", "-s", node)

	// From here on, only the new pod can serve, and it must do so at every moment.
	served := func() string {
		text := p.chat("m", strings.Repeat("a ", 16))
		if !strings.HasPrefix(text, "200 OK") {
			t.Fatalf("a request failed: %s", text)
		}
		return text
	}
	old.terminating = true
	kube.apply("MODIFIED", old)
	await(t, func() string { return served() + p.log.String() }, "worker=k8s/a/old/old rank=0 reason=draining", "Basis:[no_events]")
	kube.apply("DELETED", old)
	await(t, served, "Worker:[k8s%2Fa%2Fnew%2Fnew]", "Predicted-Tokens:[16]")
	awaitRegistered(t, node, "k8s/a/held/held[operator] k8s/a/new/new[]")
	served()
	if text := log.String(); strings.Contains(text, "cannot") {
		t.Errorf("discovery failed at something:\n%s", text)
	}
}

func testURLsChangeTheirBlockSize(t *testing.T) {
	a, b := newEngineSlot(t).start("m", 4, ""), newEngineSlot(t).start("m", 4, "")
	p := startRouter(t, "proxy", anyNodePort, a.URL, b.URL)
	workers := func() string { return p.workers() }
	await(t, workers, a.id()+" m block=4", b.id()+" m block=4")
	a.start("m", 8, "")
	p.awaitLog("without cache scores.*block_size mismatch")
	p.awaitWorker(a.id())
	b.start("m", 8, "")
	await(t, workers, a.id()+" m block=8", b.id()+" m block=8")
	p.awaitHit("m")
}

func testPodsWithoutUsableEvents(t *testing.T) {
	node, kube := serve(t, "--allow-engines", "127.0.0.1"), newFakeAPIServer(t)
	silent, forbidden := newEngineSlot(t).start("m", 4, "{}"), newEngineSlot(t).start("m", 4, `{"0":{"endpoint":"ipc:///nonexistent/a"}}`)
	kube.apply("ADDED", silent.pod("silent"))
	kube.apply("ADDED", forbidden.pod("forbidden"))
	log := kube.discover(t, node)
	p := startRouter(t, "proxy", "-s", node)
	p.awaitWorker("k8s/a/silent/silent:unindexed")
	p.awaitWorker("k8s/a/forbidden/forbidden:unindexed")
	await(t, log.String, "--kv-events-config", "--allow-engines")
	awaitOutput(t, "reports no KV event publisher", true, "workers", "-s", node)
	awaitOutput(t, "--allow-engines", true, "status", "-s", node)
	silent.start("m", 4, "[]")
	awaitOutput(t, "/kv_event_sources: json", true, "workers", "-s", node) // the reason changes in place

	kube.apply("DELETED", forbidden.pod("forbidden"))
	silent.start("m", 4, "")
	p.awaitHit("m")
	awaitRegistered(t, node, "k8s/a/silent/silent[]")

	code, _, errs := kvcluster(t, "register", "x", api.UnindexedEndpoint+"x", "-m", "m", "-b", "1", "--serving-url", "http://192.0.2.1", "-s", node)
	if code == exitOK || !strings.Contains(errs, "serving_url") {
		t.Errorf("a stand-in outside --allow-engines: exit code %d, %s", code, errs)
	}
}

func testOldVLLMGetsScoresInOneStep(t *testing.T) {
	engine := newEngineSlot(t)
	events, replay := engine.startOld()
	p := startRouter(t, "proxy", anyNodePort, engine.URL)
	p.awaitLog("without cache scores.*add --events-port 5557 --replay-port 6557")
	p.awaitWorker(engine.id())
	if code, _, errs := kvcluster(t, "register", engine.URL, "-s", p.node); code == exitOK || !strings.Contains(errs, "add --events-port") {
		t.Errorf("register: exit code %d, %s", code, errs)
	}

	// A registration by hand stays, and gets the serving URL.
	ok(t, "register", engine.id(), "tcp://127.0.0.1:"+events, "--replay", "tcp://127.0.0.1:"+replay, "-m", "m", "-b", "4", "-s", p.node)
	p.awaitHit("m")
	p.stop()

	ports := []string{"--events-port", events, "--replay-port", replay}
	startRouter(t, "proxy", append(ports, anyNodePort, engine.URL)...).awaitHit("m")

	node := serve(t)
	ok(t, append([]string{"register", engine.URL, "-s", node}, ports...)...)
	startRouter(t, "proxy", "-s", node).awaitHit("m")

	node, kube := serve(t), newFakeAPIServer(t)
	kube.apply("ADDED", engine.pod("e"))
	awaitLog(t, kube.discover(t, serve(t)), "add --default events-port=5557 --default replay-port=6557")
	kube.discover(t, node, "--default", "events-port="+events, "--default", "replay-port="+replay)
	startRouter(t, "proxy", "-s", node).awaitHit("m")
}

func TestEnginePortFlags(t *testing.T) {
	cleanEnvironment(t)
	const two = "proxy http://127.0.0.1:1 http://127.0.0.1:2 "
	for args, want := range map[string]string{
		"proxy --events-port 1":                         "need engine URLs",
		"register a ipc:///a -m m -b 1 --events-port 1": "need engine URLs",
		two + "--events-port 1":                         "given twice",
		two + "--events-port 1,2 --replay-port 2,3":     "given twice",
		two + "--events-port 1,2,3":                     "3 ports for 2",
		two + "--replay-port 1":                         "0 ports for 2",
		two + "--events-port 1,2 --replay-port 3":       "as many of each",
		two + "--events-port 1,65536":                   "--events-port",
	} {
		if code, _, errs := kvcluster(t, append(strings.Fields(args), "-s", "127.0.0.1:1")...); code != exitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, %q", args, code, errs)
		}
	}
}

func testLabeledPodsAreServed(t *testing.T) {
	node, kube := serve(t), newFakeAPIServer(t)
	labeled := func(role string) fakePod {
		pod := newEngineSlot(t).start("m", 4, "").pod(role)
		pod.labels = map[string]string{"llm-d.ai/role": role}
		return pod
	}
	kube.apply("ADDED", labeled("encode"))
	kube.apply("ADDED", labeled("decode"))
	kube.discover(t, node)
	p := startRouter(t, "proxy", "-s", node, "--router-name", "front")
	p.awaitHit("m")
	await(t, p.status, "front")
	if text := p.status() + p.log.String(); strings.Contains(text, "llm-d") {
		t.Errorf("decode pods alone are no disaggregated fleet: %s", text)
	}
	kube.apply("ADDED", labeled("prefill"))
	p.awaitWorker("k8s/a/prefill/prefill")
	p.awaitWorker("k8s/a/decode/decode")
	p.awaitLog("WARN.*prefill workers get whole requests.*docs/llm-d.md")
	await(t, p.status, "1 prefill worker and 1 decode worker get whole requests", "docs/llm-d.md")
	if workers := ok(t, "workers", "-s", node); strings.Contains(workers, "encode") {
		t.Errorf("an encoder serves no requests:\n%s", workers)
	}

	// The roles survive an export. Without one of our routers, they are no problem.
	file, other := filepath.Join(t.TempDir(), "workers.json"), serve(t)
	ok(t, "export", file, "-s", node)
	ok(t, "import", file, "-s", other)
	if workers, status := ok(t, "workers", "--json", "-s", other), ok(t, "status", "-s", other); !strings.Contains(workers, `"prefill"`) || strings.Contains(status, "llm-d") {
		t.Errorf("after an import: %s\n%s", workers, status)
	}
}

func testDisaggregatedSGLangIsNamed(t *testing.T) {
	args := []string{anyNodePort}
	for _, mode := range []string{"prefill", "decode"} {
		e := newEngineSlot(t).start("m", 4, "").override("/v1/models", `{"data":[{"id":"m","owned_by":"sglang"}]}`)
		args = append(args, e.override("/server_info", fmt.Sprintf(`{"disaggregation_mode":%q}`, mode)).URL)
	}
	p := startRouter(t, "proxy", args...)
	await(t, func() string { return p.chat("m", "a") }, "503", "disaggregated_fleet", "docs/llm-d.md")
	await(t, p.status, "no engine serves whole requests", "(prefill-only)", "(decode-only)", "docs/llm-d.md")
}

// vLLM responds with 403 unless it has --enable-scale-out.
func testDisabledRenderRouteIsLogged(t *testing.T) {
	engine := newEngineSlot(t).start("m", 4, "")
	inner := *engine.handler.Load()
	engine.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/render") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		inner(w, r)
	})))
	p := startRouter(t, "proxy", anyNodePort, engine.URL)
	p.awaitHit("m")
	if text := p.log.String(); strings.Contains(text, "--enable-scale-out") {
		t.Errorf("chats need no render route: %s", text)
	}
	p.call("/v1/responses", `{"model":"m","input":"a"}`)
	p.awaitLog("WARN.*--enable-scale-out.*route=/v1/responses")
	await(t, p.status, "requests to /v1/responses have no cache scores", "--enable-scale-out")
}
