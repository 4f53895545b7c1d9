package main

import (
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func TestDrainIsSafeOnlyWhenEveryRouterAndRankSaysSo(t *testing.T) {
	served := api.Listener{Registration: api.Registration{ServingURL: "http://engine"}}
	for _, c := range []struct {
		change func(w *api.Worker, r *api.Routing, second *api.RoutedEngine)
		want   string
	}{
		{func(*api.Worker, *api.Routing, *api.RoutedEngine) {}, "safe to stop: no request"},
		{func(_ *api.Worker, _ *api.Routing, e *api.RoutedEngine) { e.PullSource = true }, "safe to stop: no request"},
		{func(_ *api.Worker, _ *api.Routing, e *api.RoutedEngine) { e.Conversations = 3 }, "safe to stop: no engine can pull from it; recent conversations that lose their cache: 3"},
		{func(_ *api.Worker, _ *api.Routing, e *api.RoutedEngine) { e.InFlight = 2 }, "not safe to stop yet; requests in flight: 2"},
		{func(_ *api.Worker, _ *api.Routing, e *api.RoutedEngine) { e.Gradual = true }, "not safe to stop yet; requests in flight: 0, conversations yet to move: 0"},
		{func(_ *api.Worker, r *api.Routing, e *api.RoutedEngine) {
			r.Engines[0].Conversations = 3
			e.PullSource = true
		}, "not safe to stop yet; requests in flight: 0, conversations yet to pull: 3"},
		{func(_ *api.Worker, _ *api.Routing, e *api.RoutedEngine) { e.OutAt = 1 }, "not safe to stop yet: not every router"},
		{func(_ *api.Worker, _ *api.Routing, e *api.RoutedEngine) { e.Out = api.OutProbe }, "not safe to stop yet: not every router"},
		{func(_ *api.Worker, r *api.Routing, _ *api.RoutedEngine) { r.Engines = r.Engines[:1] }, "not safe to stop yet: not every router"},
		{func(_ *api.Worker, r *api.Routing, _ *api.RoutedEngine) {
			r.Routers = append(r.Routers, api.Router{Group: "eu", Vanished: true})
		}, "not safe to stop yet: not every router"},
		{func(w *api.Worker, _ *api.Routing, _ *api.RoutedEngine) { w.Group = api.UnindexedGroup("eu") }, "safe to stop"},
		{func(w *api.Worker, _ *api.Routing, _ *api.RoutedEngine) { w.Group = "asia" }, "no proxy or picker reports"},
		{func(w *api.Worker, _ *api.Routing, _ *api.RoutedEngine) { w.Listeners = nil }, "it has no serving URL"},
		{func(w *api.Worker, _ *api.Routing, _ *api.RoutedEngine) { w.Draining = false }, "not safe to stop: the drain has been undone"},
	} {
		w := api.Worker{Instance: "7", Group: "eu", Draining: true, Listeners: map[string]api.Listener{"0": served, "1": served}}
		var r api.Routing
		r.Routers = []api.Router{{Group: "eu"}, {Group: "eu"}, {Group: "us"}, {Group: "eu", Kind: api.KindDynamo}}
		r.Engines = []api.RoutedEngine{
			{Instance: "7", Out: api.OutDraining, OutAt: 2},
			{Instance: "7", Rank: 1, Out: api.OutDraining, OutAt: 2},
			{Instance: "8", Traffic: api.Traffic{InFlight: 5}},
		}
		c.change(&w, &r, &r.Engines[1])
		if got := progressOf(&w, &r).String(); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestDrainSuggestsWaitOnlyWithoutIt(t *testing.T) {
	for wait, want := range map[time.Duration]bool{0: true, time.Minute: false} {
		c := drainCmd{Wait: wait}
		if text := c.describeProgress(drainProgress{stage: drainUnconfirmed}); strings.Contains(text, "add --wait") != want {
			t.Errorf("with --wait %v: %s", wait, text)
		}
	}
}

// drainSite is a node, a proxy and the mock engines e1 and e2.
type drainSite struct {
	t     *testing.T
	node  string
	proxy *runningRouter
}

func startDrainSite(t *testing.T, pulls bool) *drainSite {
	testtier.System.Require(t) // routers report every two seconds
	cleanEnvironment(t)
	var peers mockengine.PullNetwork
	cfg := mockengine.Config{Model: "m", HostCapacity: 4096, DecodeRate: 1000}
	fleet, err := mockfleet.Start(2, cfg, func(i int, engine *mockengine.Server) http.Handler {
		if pulls {
			peers.Join(engine, fmt.Sprint("127.0.0.1:", 7001+i))
		}
		return engine
	}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() {
		if err := fleet.Run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		running.Wait()
		_ = fleet.Close() // the test has ended
	})
	s := &drainSite{t: t, node: serve(t)}
	for i, url := range fleet.URLs {
		ok(t, "register", fmt.Sprint("e", i+1), url, "--pull-address", fmt.Sprint(":", 7001+i), "-s", s.node)
	}
	awaitOutput(t, "pending", false, "workers", "-s", s.node)
	s.proxy = startRouter(t, "proxy", "--server", s.node)
	await(t, func() string { return s.proxy.call("/metrics", "") }, "proxy_ranks 2\n", "engines_without_models 0\n")
	return s
}

// turn sends a turn of a conversation, and returns the response.
func (s *drainSite) turn(conversation, turn int) string {
	return s.proxy.call("/v1/chat/completions", s.chat(conversation, turn))
}

// chat returns a turn of a conversation that opens with 2,048 tokens of its own.
func (s *drainSite) chat(conversation, turn int) string {
	messages := fmt.Sprintf(`{"role":"user","content":%q}`, strings.Repeat(fmt.Sprint("w", conversation, " "), 2047))
	messages += strings.Repeat(`,{"role":"assistant","content":"a"},{"role":"user","content":"q"}`, turn)
	return `{"model":"m","max_tokens":1,"messages":[` + messages + `]}`
}

// begin starts a conversation, and returns its worker and the other one.
func (s *drainSite) begin(conversation int) (home, other string) {
	if strings.Contains(s.turn(conversation, 0), "Worker:[e1]") {
		return "e1", "e2"
	}
	return "e2", "e1"
}

func (s *drainSite) wantText(got string, parts ...string) {
	s.t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			s.t.Errorf("no %q in %s", part, got)
		}
	}
}

// wantSource checks that the Go client finds a drained worker as the only source of a conversation's first turn.
func (s *drainSite) wantSource(worker string, conversation int) {
	s.t.Helper()
	index, err := client.New(s.node, time.Minute)
	if err != nil {
		s.t.Fatal(err)
	}
	defer index.Close()
	tokenized := s.proxy.call("/tokenize", s.chat(conversation, 0))
	tokens := parsed[struct{ Tokens []uint32 }](s.t, tokenized[strings.LastIndexByte(tokenized, '{'):]).Tokens
	scores, err := index.Query(s.t.Context(), client.Query{Model: "m", Tokens: tokens, Sources: 2})
	if err != nil || len(scores.Sources) != 1 {
		s.t.Fatalf("scores %+v: %v", scores, err)
	}
	if got := scores.Sources[0]; got.Instance != worker || !got.Draining || got.CPU != 2048 || fmt.Sprint("e", got.Port-7000) != worker {
		s.t.Errorf("the source is %+v, want %s", got, worker)
	}
}

func TestDrainWaitsUntilConversationsHavePulled(t *testing.T) {
	s := startDrainSite(t, true)
	home, other := s.begin(0)
	awaitOutput(t, "conversations yet to pull: 1\n", true, "drain", home, "-s", s.node)
	if code, _, errs := kvcluster(t, "drain", home, "--wait", "1ms", "-s", s.node); code != exitFailed {
		t.Errorf("a wait that ends early: exit code %d: %s", code, errs)
	}
	s.wantSource(home, 0)
	s.wantText(s.turn(0, 1), "Worker:["+other+"]", `"cached_tokens":2048`)
	s.wantText(ok(t, "drain", home, "--wait", "1m", "-s", s.node), "safe to stop: no request or recent conversation remains")
}

func TestDrainOverAPeriod(t *testing.T) {
	s := startDrainSite(t, false)
	home, other := s.begin(0)
	s.wantText(ok(t, "drain", home, "--over", "100h", "-s", s.node), "no new conversations, and the others move within")
	awaitOutput(t, "conversations yet to move: 1\n", true, "drain", home, "-s", s.node)
	s.wantText(s.turn(0, 1), "Worker:["+home+"]", `"cached_tokens":2048`)
	s.wantText(s.turn(1, 0), "Worker:["+other+"]")

	s.wantText(ok(t, "drain", home, "--over", "0s", "--wait", "1m", "-s", s.node), "safe to stop: no engine can pull from it")
	s.wantText(ok(t, "drain", home, "--over", "1h", "-s", s.node), "is already drained")
	s.wantText(s.turn(0, 2), "Worker:["+other+"]")
}

func TestDrainRefusesContradictoryFlags(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	for _, flags := range []string{"--undo --over 1m", "--undo --wait 1m", "--over=-1s", "--over 1000h", "--over 1m --by discovery", "--wait=-1s"} {
		if code, _, errs := kvcluster(t, append([]string{"drain", "7", "-s", node}, strings.Fields(flags)...)...); code != exitUsage {
			t.Errorf("%s: exit code %d: %s", flags, code, errs)
		}
	}
}
