package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
)

var anyMemberPorts = []string{"--gossip=127.0.0.1:0", "--raft=127.0.0.1:0", "--link=127.0.0.1:0"}

// The subtests mostly wait, so they share one environment and run in parallel.
func TestRestarts(t *testing.T) {
	testtier.System.Require(t)
	cleanEnvironment(t)
	t.Run("other ports", testEngineReturnsWithOtherEventPorts)
	t.Run("exchanged ports", testEnginesExchangeTheirEventPorts)
	t.Run("dropped URLs", testDroppedURLsOfTwoProxies)
	t.Run("same name", testProxiesWithOneName)
	t.Run("other group", testProxyMovesToAnotherGroup)
	t.Run("workers flag", testMemberFollowsItsWorkersFlag)
	t.Run("stored drains", testDrainsOutlastARestart)
	t.Run("passed drains", testDrainsPassToTheNextProcess)
}

// restartMember starts a proxy with a used data directory, and waits for its node, which serves later than the proxy.
func restartMember(t *testing.T, args ...string) *runningRouter {
	t.Helper()
	r := startRouter(t, "proxy", args...)
	awaitTrue(t, func() string {
		if code, _, problem := kvcluster(t, "workers", "-s", r.node); code != exitOK {
			return problem
		}
		return ""
	})
	return r
}

// ranksAt returns each worker's first rank.
func ranksAt(t *testing.T, node string) map[string]api.Listener {
	ranks := map[string]api.Listener{}
	for _, w := range parsed[[]api.Worker](t, ok(t, "workers", "--json", "-s", node)) {
		if l, registered := w.Listeners["0"]; registered {
			ranks[string(w.Instance)] = l
		}
	}
	return ranks
}

// withKey makes the running engine refuse its model list to clients without a key, as vLLM does.
func (s *engineSlot) withKey() *engineSlot {
	inner := *s.handler.Load()
	s.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/models" && r.Header.Get("Authorization") == "" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		inner(w, r)
	})))
	return s
}

func testEngineReturnsWithOtherEventPorts(t *testing.T) {
	t.Parallel()
	host := startRouter(t, "proxy", append(anyMemberPorts, anyNodePort, "--data", t.TempDir(), "--group=host", newEngineSlot(t).URL)...)
	engines := map[string]*engineSlot{}
	for _, name := range []string{"plain", "keyed", "changed"} {
		engines[name] = newEngineSlot(t).start(name, 4, "")
		ok(t, "register", name, engines[name].URL, "--count-copies", "-s", host.node)
	}
	relayed := newEngineSlot(t).start("relayed", 4, "")
	ok(t, "register", "relayed", fmt.Sprint("tcp://127.0.0.1:", closedPort(t)), "-m", "relayed", "-b", "4", "--serving-url", relayed.URL, "-s", host.node)
	p := startRouter(t, "proxy", "--server", host.node)
	p.awaitHit("plain")
	ok(t, "drain", "keyed", "-s", host.node)
	before := ranksAt(t, host.node)

	engines["plain"].start("plain", 4, "")
	engines["keyed"].start("keyed", 4, "").withKey()
	engines["changed"].start("other", 4, "")
	awaitTrue(t, func() string {
		now := ranksAt(t, host.node)
		for _, name := range []string{"plain", "keyed", "changed"} {
			if l := now[name]; l.Endpoint == before[name].Endpoint || l.Status != "active" || !l.CountCopies {
				return fmt.Sprintf("%s has %+v", name, l)
			}
		}
		return ""
	})
	p.awaitHit("plain")
	await(t, func() string { return p.workers() }, "keyed keyed block=4 ranks=1 draining=true", "changed other block=4")
	if got := ranksAt(t, host.node)["relayed"].Endpoint; got != before["relayed"].Endpoint {
		t.Errorf("a registration by endpoint has moved from %s to %s", before["relayed"].Endpoint, got)
	}
}

// The engines exchange their publishers right after their registration, so no stream ever fails.
func testEnginesExchangeTheirEventPorts(t *testing.T) {
	t.Parallel()
	host := startRouter(t, "proxy", anyNodePort, "--group=host", newEngineSlot(t).URL)
	slots := []*engineSlot{newEngineSlot(t).start("m", 4, ""), newEngineSlot(t).start("m", 4, "")}
	engines := []http.HandlerFunc{*slots[0].handler.Load(), *slots[1].handler.Load()}
	var publishers []string
	for i, s := range slots {
		d, err := engineapi.Engine{URL: &url.URL{Scheme: "http", Host: s.id()}, Transport: http.DefaultTransport}.Describe(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		publishers = append(publishers, d.Sources[0].Endpoint)
		var registered atomic.Bool
		s.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/kv_event_sources" && registered.Swap(true) {
				engines[1-i](w, r)
			} else {
				engines[i](w, r)
			}
		})))
		ok(t, "register", fmt.Sprint("e", i), s.URL, "-s", host.node)
	}
	await(t, func() string {
		ranks := ranksAt(t, host.node)
		return fmt.Sprintln(ranks["e1"].Endpoint, ranks["e0"].Endpoint)
	}, fmt.Sprintln(publishers[0], publishers[1]))
}

func testDroppedURLsOfTwoProxies(t *testing.T) {
	t.Parallel()
	engines := map[string]*engineSlot{}
	urls := func(names ...string) (list []string) {
		for _, name := range names {
			list = append(list, engines[name].URL)
		}
		return list
	}
	all := []string{"kept", "dropped", "old", "shared", "foreign", "operator", "named", "manual"}
	for _, name := range all {
		engines[name] = newEngineSlot(t).start(name, 4, "")
	}
	flags := []string{anyNodePort, "--node-name=n1", "--data", t.TempDir()}
	first := startRouter(t, "proxy", slices.Concat(flags, anyMemberPorts, urls("kept"))...)
	ok(t, "register", engines["operator"].URL, "-s", first.node)
	ok(t, "register", "7", engines["named"].URL, "-s", first.node)
	ok(t, "register", engines["manual"].id(), fmt.Sprint("tcp://127.0.0.1:", closedPort(t)), "-m", "manual", "-b", "4", "-s", first.node)
	registerAsRelease11(t, first.node, engines["old"])
	second := startRouter(t, "proxy", append(urls("shared", "foreign"), "--router-name=second", "--server", first.node)...)
	second.awaitHit("shared")
	second.awaitHit("foreign")
	second.stop()
	first.stop()

	first = restartMember(t, append(urls("kept", "dropped", "old", "shared", "operator", "named", "manual"), flags...)...)
	for _, name := range all {
		first.awaitHit(name)
	}
	first.stop()

	first = restartMember(t, append(urls("kept"), flags...)...)
	expect := func(r *runningRouter, gone ...string) {
		t.Helper()
		for _, name := range all {
			id := engines[name].id()
			if name == "named" {
				id = "7"
			}
			served := strings.Contains(r.chat(name, "a"), "Worker:["+id+"]")
			registered := strings.Contains(r.workers(), " "+name+" block=")
			if want := !slices.Contains(gone, name); served != want || registered != want {
				t.Errorf("without %v: engine %s is served: %v, and registered: %v", gone, name, served, registered)
			}
		}
	}
	expect(first, "dropped", "old")
	second = startRouter(t, "proxy", append(urls("foreign"), "--router-name=second", "--server", first.node)...)
	expect(second, "dropped", "old", "shared")

	second.stop()
	second = startRouter(t, "proxy", "--router-name=second", "--server", first.node)
	second.awaitLog("unregistered an engine .*" + engines["foreign"].id())
	awaitTrue(t, func() string {
		if strings.Contains(second.chat("foreign", "a"), engines["foreign"].id()) {
			return "a proxy without URLs still serves its last one"
		}
		return ""
	})
	expect(second, "dropped", "old", "shared", "foreign")
}

// The second proxy takes the first one's engine for a dropped one. The first must restore it, and its drain.
func testProxiesWithOneName(t *testing.T) {
	t.Parallel()
	engine := newEngineSlot(t).start("m", 4, "")
	other := newEngineSlot(t).start("other", 4, "")
	first := startRouter(t, "proxy", anyNodePort, "--router-name=twin", engine.URL, other.URL)
	first.awaitHit("m")
	first.awaitHit("other")
	ok(t, "drain", engine.id(), "-s", first.node)
	// The first proxy registers this engine from a worker list that has the drain.
	ok(t, "unregister", other.id(), "-s", first.node)
	await(t, func() string { return first.workers() }, " other block=")
	second := startRouter(t, "proxy", "--router-name=twin", "--server", first.node)
	second.awaitLog("unregistered an engine .*" + engine.id())
	await(t, func() string { return first.workers() }, engine.id()+" m block=4 ranks=1 draining=true")
}

// registerAsRelease11 registers an engine as that release's routers did, which named no maintainer.
func registerAsRelease11(t *testing.T, node string, e *engineSlot) {
	ok(t, "register", e.URL, "-s", node)
	l := ranksAt(t, node)[e.id()]
	ok(t, "unregister", e.id(), "-m", "old", "-s", node)
	index, err := client.New(node, registerTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer index.Close()
	r := api.Registration{Endpoint: l.Endpoint, Replay: l.Replay, Topic: l.Topic, ServingURL: l.ServingURL}
	if _, err := index.Register(t.Context(), client.Registration{Instance: api.ID(e.id()), Model: "old", BlockSize: 4, Registration: r}); err != nil {
		t.Fatal(err)
	}
}

func testProxyMovesToAnotherGroup(t *testing.T) {
	t.Parallel()
	flags := []string{anyNodePort, "--node-name=n1", "--data", t.TempDir(), newEngineSlot(t).start("m", 4, "").URL}
	p := startRouter(t, "proxy", slices.Concat(flags, anyMemberPorts)...)
	p.awaitHit("m")
	p.stop()
	startRouter(t, "proxy", append(flags, "--group=other")...).awaitHit("m")
}

func testMemberFollowsItsWorkersFlag(t *testing.T) {
	t.Parallel()
	a := fmt.Sprint("tcp://127.0.0.1:", closedPort(t))
	b := fmt.Sprint("tcp://127.0.0.1:", closedPort(t))
	flags := []string{anyNodePort, "--node-name=n1", "--data", t.TempDir(), "--node-flag=block-size=4", newEngineSlot(t).URL}
	p := startRouter(t, "proxy", slices.Concat(flags, anyMemberPorts, []string{"--node-flag=workers=kept=" + a + ",moved=" + a + ",dropped=" + a})...)
	ok(t, "register", "dropped", b, "--rank=1", "-m", "default", "-b", "4", "-s", p.node)
	ok(t, "register", "operator", a, "-m", "default", "-b", "4", "-s", p.node)
	p.stop()
	p = restartMember(t, append(flags, "--node-flag=workers=kept="+a+",moved="+b)...)
	endpoints := func() string {
		byRank := map[string]string{}
		for _, w := range parsed[[]api.Worker](t, ok(t, "workers", "--json", "-s", p.node)) {
			for rank, l := range w.Listeners {
				byRank[fmt.Sprint(w.Instance, ":", rank)] = l.Endpoint
			}
		}
		return fmt.Sprint(byRank)
	}
	await(t, endpoints, fmt.Sprint(map[string]string{"kept:0": a, "moved:0": b, "operator:0": a, "dropped:1": b}))
	p.stop()
	p = restartMember(t, flags...)
	await(t, endpoints, fmt.Sprint(map[string]string{"operator:0": a, "dropped:1": b}))
}

// wantEngines sends new conversations without waiting, and expects that exactly these engines serve them.
func (r *runningRouter) wantEngines(when string, engines ...*engineSlot) {
	r.t.Helper()
	unused := slices.Clone(engines)
	for i := range 40 {
		got := r.chat("m", fmt.Sprint("conversation ", i, " ", when))
		served := func(e *engineSlot) bool { return strings.Contains(got, "Worker:["+e.id()+"]") }
		if !strings.HasPrefix(got, "200") || !slices.ContainsFunc(engines, served) {
			r.t.Fatalf("%s, conversation %d has the wrong engine: %s", when, i, got)
		}
		unused = slices.DeleteFunc(unused, served)
	}
	if len(unused) > 0 {
		r.t.Fatalf("%s, %s gets no conversation", when, unused[0].id())
	}
}

// The proxy serves while its node still waits for an election.
func testDrainsOutlastARestart(t *testing.T) {
	t.Parallel()
	serving := newEngineSlot(t).start("m", 4, "")
	drained := newEngineSlot(t).start("m", 4, "")
	gradual := newEngineSlot(t).start("m", 4, "")
	flags := []string{anyNodePort, "--node-name=n1", "--data", t.TempDir(), serving.URL, drained.URL, gradual.URL}
	p := startRouter(t, "proxy", slices.Concat(flags, anyMemberPorts)...)
	await(t, func() string { return p.call("/ready", "") }, "200")
	await(t, func() string { return p.workers() }, serving.id()+" m", drained.id()+" m", gradual.id()+" m")
	ok(t, "drain", drained.id(), "-s", p.node)
	ok(t, "drain", gradual.id(), "--over=1h", "-s", p.node)
	p.stop()

	p = startRouter(t, "proxy", flags...)
	p.wantEngines("after a restart", serving)
	p.awaitHit("m")
	ok(t, "drain", "--undo", drained.id(), "-s", p.node)
	p.awaitWorker(drained.id())
	p.stop()

	startRouter(t, "proxy", flags...).wantEngines("after an undrain and a restart", serving, drained)
}

// The node is down, so only the previous process knows the drain. As in a restart by hand, that process has freed its
// port and still finishes a response.
func testDrainsPassToTheNextProcess(t *testing.T) {
	t.Parallel()
	serving := newEngineSlot(t).start("m", 4, "")
	drained := newEngineSlot(t).start("m", 4, "")
	host := startRouter(t, "proxy", anyNodePort, "--group=host", newEngineSlot(t).URL)
	// The port is reserved on 127.0.0.1, so no other test picks it.
	listen := fmt.Sprint("--listen=127.0.0.2:", serving.Listener.Addr().(*net.TCPAddr).Port)
	flags := []string{listen, "--server", host.node, serving.URL, drained.URL}
	p := startRouter(t, "proxy", flags...)
	await(t, func() string { return p.workers() }, drained.id()+" m")
	ok(t, "drain", drained.id(), "--wait=1m", "-s", p.node)
	host.stop()
	var held []func() string
	for i := range 2 { // the second process never reads a worker list
		held = append(held, p.holdResponse(serving))
		go p.stop()
		await(t, func() string { return p.call("/health", "") }, "refused")
		p = startRouter(t, "proxy", flags...)
		p.wantEngines(fmt.Sprint("after restart ", i), serving)
	}
	for i, finish := range held {
		if got := finish(); !strings.HasPrefix(got, "200 OK") {
			t.Errorf("restart %d has cut a response: %s", i, got)
		}
	}
}

// holdResponse sends a chat to the router's only serving engine, which responds when finish is called.
func (r *runningRouter) holdResponse(engine *engineSlot) (finish func() (response string)) {
	arrived := make(chan struct{})
	held, release := context.WithCancel(r.t.Context())
	inner := engine.handler.Load()
	engine.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path == "/v1/chat/completions" {
			engine.handler.Store(inner)
			close(arrived)
			<-held.Done()
		}
		(*inner)(w, req)
	})))
	response := make(chan string, 1)
	go func() { response <- r.chat("m", "held") }()
	select {
	case <-arrived:
	case got := <-response:
		r.t.Fatalf("the chat has not reached %s: %s", engine.id(), got)
	}
	return func() string {
		release()
		return <-response
	}
}
