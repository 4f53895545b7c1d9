package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
)

const anyNodePort = "--node-listen=127.0.0.1:0"

// The subtests mostly wait, so they share one environment and run in parallel.
func TestProxyWithEngineURLs(t *testing.T) {
	testtier.System.Require(t)
	cleanEnvironment(t)
	t.Run("no events", testProxyServesEnginesWithoutEvents)
	t.Run("join", testNodeJoinsAProxyThatThenRestarts)
	t.Run("spread", testProxiesQueryANodeThatJoinsLater)
	t.Run("restarts", testProxyWaitsForEnginesAndFollowsRestarts)
	t.Run("security", testOwnNodeWithTokensAndHTTPS)
	t.Run("shutdown", testShutdownStopsTheNodeWhileAResponseFinishes)
	t.Run("no index", testEnginesAreServedWithoutAnIndex)
	t.Run("silent index", testEnginesAreServedBesideASilentIndex)
	t.Run("silent nodes", testDrainsHoldBesideSilentNodes)
}

func testProxyWaitsForEnginesAndFollowsRestarts(t *testing.T) {
	t.Parallel()
	a, loading := newEngineSlot(t), newEngineSlot(t)
	p := startRouter(t, "proxy", anyNodePort, a.URL, loading.URL, a.URL+"/v1/")
	ready, workers := func() string { return p.call("/ready", "") }, func() string { return p.workers() }
	if text := ready() + p.chat("m", "a"); strings.Count(text, "503 Service") != 2 || !strings.Contains(text, "still loading") {
		t.Errorf("before an engine has loaded: %s", text)
	}
	status := func() string { return ok(t, "status", "--json", "-s", p.node) }
	await(t, status, `"all_engines_out"`, a.id()+" rank 0 (loading)")
	a.start("m", 4, "")
	await(t, ready, "200 OK")
	if text := p.chat("m", "a"); !strings.Contains(text, "Basis:[cache]") {
		t.Errorf("the first request after readiness: %s", text)
	}
	p.awaitHit("m")
	await(t, status, "1 of 2 ranks out of service: "+loading.id()+" rank 0 (loading: ")
	if text := p.call("/ui", ""); !strings.Contains(text, "port 8090") {
		t.Errorf("the dashboard's path at the proxy: %s", text)
	}
	if text := p.call("/workers", "") + p.call("/register", "{}"); strings.Count(text, "404 Not Found") != 2 {
		t.Errorf("the proxy's port serves the node's API: %s", text)
	}

	ok(t, "drain", a.id(), "-s", p.node)
	a.start("other", 8, "")
	await(t, workers, a.id()+" other block=8 ranks=1 draining=true")
	ok(t, "drain", a.id(), "--undo", "-s", p.node)
	p.awaitHit("other")

	a.start("plain", 8, "{}")
	await(t, func() string { return p.chat("plain", "a") }, "200 OK", "Basis:[no_events]")
	awaitTrue(t, func() string { // its dead stream alone gives that basis
		if text := workers(); strings.Count(text, "\n") != strings.Count(text, " ranks=0 ") { // the proxy's report lists it without ranks
			return "an engine without events stays registered: " + text
		}
		return ""
	})
	a.start("m", 16, "")
	p.awaitHit("m")

	a.kill()
	await(t, ready, "503")
	if n := strings.Count(p.log.String(), "engine="+loading.URL+" "); n != 1 {
		t.Errorf("%d log lines about the engine that is loading, want 1", n)
	}
}

// Whatever keeps an engine's events from the index, it gets its share of conversations and keeps them.
func testProxyServesEnginesWithoutEvents(t *testing.T) {
	t.Parallel()
	indexed, conflicting := newEngineSlot(t).start("m", 4, ""), newEngineSlot(t)
	reasons := map[*engineSlot]string{
		newEngineSlot(t).start("m", 4, "{}"): "--kv-events-config",
		newEngineSlot(t).start("m", 4, fmt.Sprintf(`{"0":{"endpoint":"tcp://*:%d"}}`, closedPort(t))): "open that port",
		conflicting: "block.size",
	}
	notAnEngine, locked := httptest.NewServer(http.NotFoundHandler()), httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
	}))
	t.Cleanup(notAnEngine.Close)
	t.Cleanup(locked.Close)
	args := []string{anyNodePort, indexed.URL, notAnEngine.URL, locked.URL}
	lines := map[string]string{notAnEngine.URL: "base URL of vLLM", locked.URL: "--engine-key-file"}
	for e, reason := range reasons {
		args, lines[e.URL] = append(args, e.URL), reason
	}
	p := startRouter(t, "proxy", args...)
	p.awaitLog("engine is registered\" engine=" + indexed.URL)
	conflicting.start("m", 8, "")
	for url, reason := range lines {
		p.awaitLog(fmt.Sprintf(`WARN.*(%s.*engine=%s |engine=%[2]s .*%[1]s)`, reason, url))
	}
	p.awaitLog(`workers=4`)
	await(t, p.status, "3 engines without cache scores")
	await(t, func() string { return ok(t, "workers", "-s", p.node) },
		"no scores: the index refuses it", "no scores: the index cannot read", "--kv-events-config", "base URL of vLLM", "--engine-key-file")

	const conversations = 64
	shares, worker := map[string]int{}, regexp.MustCompile(`^200 OK.*Worker:\[(\S+?)\]`)
	for i := range conversations {
		prompt := strings.Repeat("shared ", 40) + strings.Repeat(fmt.Sprint(i, " "), 8)
		first, second := worker.FindStringSubmatch(p.chat("m", prompt)), worker.FindStringSubmatch(p.chat("m", prompt))
		if first == nil || second == nil || first[1] != second[1] {
			t.Fatalf("conversation %d went to %v, then %v", i, first, second)
		}
		shares[first[1]]++
	}
	for id, n := range shares { // the mean is 16 and the standard deviation 3.5
		if len(shares) != 4 || n < 2 || n > 36 {
			t.Errorf("%s has %d conversations of %v", id, n, shares)
		}
	}
	if n := strings.Count(p.log.String(), "WARN"); n != len(lines) {
		t.Errorf("%d warnings, want one for each of %d engines", n, len(lines))
	}
}

func testNodeJoinsAProxyThatThenRestarts(t *testing.T) {
	t.Parallel()
	engine, dropped := newEngineSlot(t).start("m", 4, ""), newEngineSlot(t).start("old", 4, "")
	flags := []string{anyNodePort, "--node-name=n1", "--data", t.TempDir(), engine.URL}
	anyPorts := []string{"--gossip=127.0.0.1:0", "--raft=127.0.0.1:0", "--link=127.0.0.1:0"}
	p := startRouter(t, "proxy", slices.Concat(flags, []string{dropped.URL}, anyPorts)...)
	p.awaitHit("m")
	p.awaitHit("old")
	saved, err := os.ReadFile(filepath.Join(flags[3], "addresses.json"))
	if err != nil {
		t.Fatal(err)
	}
	address := filepath.Join(t.TempDir(), "address")
	beside(t, append([]string{"join", parsed[struct{ Gossip string }](t, string(saved)).Gossip, "--name=n2", "--data", t.TempDir(),
		"--listen=127.0.0.1:0", "--address-file", address, "--drain-timeout=0"}, anyPorts...)...)
	second := startRouter(t, "proxy", "--server", awaitFile(t, address))
	second.awaitHit("m")

	p.stop()
	engine.start("new", 8, "")
	p = startRouter(t, "proxy", flags...)
	p.awaitHit("new")
	second.awaitHit("new")
	if text := p.chat("old", "a") + p.workers(); strings.Contains(text, dropped.id()) {
		t.Errorf("the dropped engine is still in use: %s", text)
	}
	await(t, func() string { return ok(t, "members", "-s", p.node) }, "n1", "n2")
}

func testProxiesQueryANodeThatJoinsLater(t *testing.T) {
	t.Parallel()
	certPEM, keyPEM := selfSigned(t)
	cert := inputFile(t, certPEM)
	key := inputFile(t, keyPEM)
	token := inputFile(t, "secret-for-query\n")
	data := t.TempDir()
	member := []string{"--gossip=127.0.0.1:0", "--raft=127.0.0.1:0", "--link=127.0.0.1:0", "--query-token-file", token}
	own := startRouter(t, "proxy", append(member, anyNodePort, "--node-name=n1", "--data", data,
		"--node-tls-cert-file", cert, "--node-tls-key-file", key, newEngineSlot(t).start("m", 4, "").URL)...)
	own.awaitHit("m")
	remote := startRouter(t, "proxy", "--server", own.node, "--ca-file", cert, "--token-file", token)
	remote.awaitHit("m")

	seed := parsed[struct{ Gossip string }](t, awaitFile(t, filepath.Join(data, "addresses.json"))).Gossip
	address := filepath.Join(t.TempDir(), "address")
	beside(t, append([]string{"join", seed, "--name=n2", "--machine=ESX-01 ", "--data", t.TempDir(), "--listen=127.0.0.1:0",
		"--address-file", address, "--drain-timeout=0", "--tls-cert-file", cert, "--tls-key-file", key}, member...)...)
	joined := []string{"-s", awaitFile(t, address), "--ca-file", cert, "--token-file", token}
	queries := func() uint64 {
		return parsed[api.Status](t, ok(t, append([]string{"status", "--json"}, joined...)...)).Queries.Count
	}
	for _, chat := range []func(string, string) string{own.chat, remote.chat} {
		before := queries()
		await(t, func() string {
			response := chat("m", "a")
			return fmt.Sprint(response, " spread=", queries() >= before+5)
		}, "Basis:[cache]", "spread=true")
	}
	await(t, func() string { return ok(t, append([]string{"members"}, joined...)...) }, " esx-01\n")
}

func testOwnNodeWithTokensAndHTTPS(t *testing.T) {
	t.Parallel()
	certPEM, keyPEM := selfSigned(t)
	cert, token := inputFile(t, certPEM), inputFile(t, "secret-for-query\n")
	engine := newEngineSlot(t).start("m", 4, "")
	for _, flag := range []string{"--query-token-file", "--register-token-file", "--admin-token-file"} {
		p := startRouter(t, "proxy", anyNodePort, engine.URL, flag, token, "--node-tls-cert-file", cert, "--node-tls-key-file", inputFile(t, keyPEM))
		p.awaitHit("m")
		code, _, errs := kvcluster(t, "unregister", engine.id(), "-m", "m", "-s", p.node, "--ca-file", cert)
		if refused := code != exitOK && strings.Contains(errs, "--token-file"); refused != (flag != "--admin-token-file") {
			t.Errorf("%s: unregister without a token: exit code %d, %s", flag, code, errs)
		}
		p.stop()
	}
	p := startRouter(t, "proxy", anyNodePort, engine.URL, "--allow-engines=ipc")
	p.awaitLog("without cache scores.*--allow-engines")
	if ranks := ranksAt(t, p.node); len(ranks) > 0 { // once the proxy has reported the engine, it is listed without ranks
		t.Errorf("registered outside --allow-engines: %v", ranks)
	}
}

func testShutdownStopsTheNodeWhileAResponseFinishes(t *testing.T) {
	t.Parallel()
	engine := newEngineSlot(t).start("m", 4, "")
	p := startRouter(t, "proxy", anyNodePort, engine.URL)
	p.awaitHit("m")
	arrived, release, inner := make(chan struct{}), make(chan struct{}), *engine.handler.Load()
	engine.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/chat/completions" {
			close(arrived)
			<-release
		}
		inner(w, r)
	})))
	response := make(chan string)
	go func() { response <- p.chat("m", "a") }()
	<-arrived
	go p.stop()
	await(t, func() string { return p.call("/health", "") }, "refused")
	await(t, func() string {
		_, _, errs := kvcluster(t, "status", "-s", p.node)
		return errs
	}, "connection refused")
	close(release)
	if text := <-response; !strings.HasPrefix(text, "200 OK") {
		t.Errorf("the response after the node has stopped: %s", text)
	}
}

func TestEngineURLsWithAServerAndThePicker(t *testing.T) {
	cleanEnvironment(t)
	a, named := newEngineSlot(t).start("m", 4, ""), newEngineSlot(t).start("m", 4, "")
	picker := startRouter(t, "picker", anyNodePort, "--drain-delay=0s", a.URL)
	await(t, func() string { return picker.workers() }, a.id())
	ok(t, "register", "7", named.URL, "-s", picker.node)

	b := newEngineSlot(t).start("b", 4, "")
	t.Setenv("KVCLUSTER_SERVER", picker.node)
	p := startRouter(t, "proxy", a.URL, b.URL, named.URL)
	p.awaitHit("b")
	p.awaitLog("engine=" + named.URL)
	if text := picker.workers(); p.node != picker.node || strings.Count(text, "\n") != 3 || strings.Contains(text, named.id()) {
		t.Errorf("index %s has the workers:\n%s", p.node, text)
	}
}

func testEnginesAreServedWithoutAnIndex(t *testing.T) {
	t.Parallel()
	p := startRouter(t, "proxy", newEngineSlot(t).start("m", 4, "").URL, "--server", fmt.Sprint("127.0.0.1:", closedPort(t)))
	await(t, func() string { return p.chat("m", "a") }, "200 OK", "Basis:[no_events]")
	p.awaitLog("cannot register the engines")
}

// pausedNode returns an address that accepts connections and never responds, as a paused process does.
func pausedNode(t *testing.T) string {
	paused, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { paused.Close() })
	return paused.Addr().String()
}

// The first request must not be refused.
func testEnginesAreServedBesideASilentIndex(t *testing.T) {
	t.Parallel()
	loading := newEngineSlot(t)
	p := startRouter(t, "proxy", newEngineSlot(t).start("m", 4, "").URL, loading.URL, "--server", pausedNode(t))
	if got := p.chat("m", "a"); !strings.HasPrefix(got, "200 OK") {
		t.Errorf("the first request got %s", got)
	}
	loading.start("late", 4, "")
	await(t, func() string { return p.chat("late", "a") }, "200 OK")
}

// The client needs longer to pass over two paused nodes than the router waits for a silent index.
func testDrainsHoldBesideSilentNodes(t *testing.T) {
	t.Parallel()
	serving := newEngineSlot(t).start("m", 4, "")
	drained := newEngineSlot(t).start("m", 4, "")
	host := startRouter(t, "proxy", anyNodePort, serving.URL, drained.URL)
	await(t, func() string { return host.workers() }, serving.id()+" m", drained.id()+" m")
	ok(t, "drain", drained.id(), "-s", host.node)

	nodes := strings.Join([]string{pausedNode(t), pausedNode(t), host.node}, ",")
	p := startRouter(t, "proxy", "--server", nodes, serving.URL, drained.URL)
	await(t, func() string { return p.call("/ready", "") }, "200")
	p.wantEngines("beside paused nodes", serving)
}

func TestNodeSettingsDoNotReachARouterWithoutURLs(t *testing.T) {
	cleanEnvironment(t)
	node, missing := serve(t), filepath.Join(t.TempDir(), "missing")
	startRouter(t, "proxy", "-s", node, "--config", inputFile(t, "admin-token-file: "+missing+"\ndata: "+missing+"\n"))
	for name, value := range map[string]string{"DATA": missing, "QUERY_TOKEN_FILE": missing, "MIN_WORKERS": "many"} {
		t.Setenv("KVCLUSTER_"+name, value)
	}
	startRouter(t, "proxy", anyNodePort, newEngineSlot(t).URL).awaitLog("joinable=false")
	cleanEnvironment(t)
	for args, want := range map[string]string{
		"proxy --data d":                  "only with engine URLs",
		"picker http://h -s n --host h":   "without --server",
		"proxy h:8000":                    "expected http://host:port",
		"proxy http://h https://h":        "give one of them",
		"proxy http://h --seeds n":        "--data is required",
		"register http://h http://i 7":    "either engine URLs",
		"register 7 http://h http://i":    "either engine URLs",
		"register http://h http://i -r 1": "describe one engine",
		"proxy http://h --config " + inputFile(t, "admin-token-file: "+missing): missing,
	} {
		if code, _, errs := kvcluster(t, strings.Fields(args)...); code != exitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, %q", args, code, errs)
		}
	}
	if code, _, errs := kvcluster(t, "proxy", newEngineSlot(t).URL, "--node-listen", strings.TrimPrefix(node, "http://")); code == exitOK || !strings.Contains(errs, "set --server") {
		t.Errorf("a port in use: exit code %d, %q", code, errs)
	}
}

func TestRegisterSeveralURLs(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	a, down, b := newEngineSlot(t).start("m", 4, ""), newEngineSlot(t), newEngineSlot(t).start("m", 4, "")
	code, out, errs := kvcluster(t, "register", a.URL, down.URL, b.URL, a.URL, "-s", node)
	if code != exitFailed || strings.Count(out, "registered ") != 2 || !strings.Contains(errs, "1 of 3 engines") || !strings.Contains(errs, down.URL) {
		t.Errorf("exit code %d\n%s%s", code, out, errs)
	}
	if out := ok(t, "register", a.URL, b.URL, "-s", node); !strings.Contains(out, "already registered: "+a.id()) || !strings.Contains(out, "already registered: "+b.id()) {
		t.Error(out)
	}
}

func TestEngineKeyFile(t *testing.T) {
	for text, want := range map[string]string{
		"key": "key", "\ufeff# the engines' key\r\n\r\n key \r\n  # old\r\n": "key", "#TODO\n": "", `\#key`: "#key", "# no key\n": "", "one\ntwo\n": "", "": "",
	} {
		got := ""
		key, err := (engineKeyFlag{inputFile(t, text)}).engineKey(&auth.Files{})
		if err == nil {
			got = key()
		}
		if got != want || (err != nil) != (want == "") {
			t.Errorf("%q: %q, %v; want %q", text, got, err, want)
		}
	}
}
