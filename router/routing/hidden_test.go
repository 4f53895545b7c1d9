package routing_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/proxy"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// creditPause outlasts the credit of a request that was just routed.
const creditPause = 2100 * time.Millisecond

// liveSite is a node, mock engines that publish to it, and proxies that are each other's peers.
type liveSite struct {
	frontEnd // the first proxy
	index    string
	proxies  []frontEnd
}

func startLiveSite(t *testing.T, engines, proxies int, engine mockengine.Config, front mockfleet.Front) *liveSite {
	s := &liveSite{index: startNode(t)}
	engine.Model = "m"
	engine.DecodeRate = 10_000
	engine.PrefillRate = 1_000_000
	startEngines(t, s.index, engines, engine, front)
	cfg := routing.Defaults(s.index)
	cfg.IndexTimeout = routingtest.Timeout
	cfg.ProbeTimeout = routingtest.Timeout
	cfg.TokenizeTimeout = routingtest.Timeout
	var monitors []*httptest.Server
	for range proxies {
		monitor := httptest.NewUnstartedServer(nil)
		t.Cleanup(monitor.Close)
		monitors = append(monitors, monitor)
		if proxies > 1 {
			cfg.Peers = append(cfg.Peers, checked(peers.ParseAddresses(monitor.Listener.Addr().String()))...)
		}
	}
	for _, monitor := range monitors {
		p := checked(proxy.New(proxy.Config{Config: cfg, Drain: time.Second}, slog.New(slog.DiscardHandler)))
		monitor.Config.Handler = p.Monitoring()
		monitor.Start()
		s.proxies = append(s.proxies, frontEnd{t, "http://" + serveUntilCleanup(t, p.Serve), monitor.URL})
	}
	for _, f := range s.proxies {
		for _, metric := range []string{fmt.Sprint("ranks ", engines), "engines_without_models 0", fmt.Sprint("peers ", proxies-1)} {
			routingtest.Await(t, "kvcluster_proxy_"+metric+"\n", f.metrics)
		}
	}
	s.frontEnd = s.proxies[0]
	routingtest.Await(t, fmt.Sprintf(`"active":%d`, engines), s.status)
	return s
}

func (s *liveSite) status() string {
	_, text := s.fetch("http://"+s.index+"/status", "")
	return text
}

func (s *liveSite) workers() string {
	_, text := s.fetch("http://"+s.index+"/workers", "")
	return text
}

// mockText returns n tokens of a mock engine.
func mockText(id, n int) string { return strings.Repeat(fmt.Sprintf("w%04d ", id), n) }

// turnBody returns the request for a turn of a conversation.
type turnBody func(id, turn int) (path, body string)

func chatOf(tokens int) turnBody {
	return func(id, turn int) (string, string) {
		later := strings.Repeat(`,{"role":"assistant","content":"ok"},{"role":"user","content":"`+mockText(id, 100)+`"}`, turn)
		return request.ChatPath, fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":%q}%s]}`, mockText(id, tokens), later)
	}
}

func plainTurn(id, turn int) (string, string) {
	return request.CompletionsPath, fmt.Sprintf(`{"model":"m","prompt":%q}`, mockText(id, 1500+100*turn))
}

// wantChatsToStay plays twelve conversations. Each turn takes the next proxy, and each round another order.
func (s *liveSite) wantChatsToStay(body turnBody, laterTurns, want int) {
	var workers [12]string
	stayed := 0
	for turn := range laterTurns + 1 {
		time.Sleep(creditPause)
		for i := range workers {
			id := (i + turn) % len(workers)
			res, text := s.proxies[turn%len(s.proxies)].post(body(id, turn))
			if res.StatusCode != http.StatusOK {
				s.Fatal(text)
			}
			worker := res.Header.Get(workerHeader)
			if worker == workers[id] {
				stayed++
			}
			workers[id] = worker
		}
	}
	s.Logf("%d of %d turns stayed", stayed, laterTurns*len(workers))
	if used := slices.Compact(slices.Sorted(slices.Values(workers[:]))); stayed < want || len(used) < 3 {
		s.Errorf("want %d, and an even spread: %v", want, workers)
	}
}

// withSilentTier reports a conversation's previous prompt as cached, whatever the engine has evicted.
func withSilentTier(_ int, engine *mockengine.Server) http.Handler {
	var held sync.Map // tokens by the beginning of a body
	return rewriteResponses(engine, func(w http.ResponseWriter, _ *http.Request, body string, prompt, _ int) {
		previous, _ := held.Swap(body[:100], prompt)
		cached, _ := previous.(int)
		fmt.Fprintf(w, `{"usage":{"prompt_tokens":%d,"prompt_tokens_details":{"cached_tokens":%d}}}`, prompt, cached)
	})
}

// withLostBatches loses the batch of every fifth prompt.
func withLostBatches(_ int, engine *mockengine.Server) http.Handler {
	var prompts atomic.Int64
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if request.HasPrompt(r.URL.Path) && prompts.Add(1)%5 == 0 {
			engine.DropBatch()
		}
		engine.ServeHTTP(w, r)
	})
}

// sideBySide runs subtests that mostly sleep, beyond the limit on parallel tests.
func sideBySide(t *testing.T, tests map[string]func(*testing.T)) {
	var running sync.WaitGroup
	for name, test := range tests {
		running.Go(func() { t.Run(name, test) })
	}
	running.Wait()
}

// hitOnEveryEngine has the index report a block of each of four engines.
func (s *liveSite) hitOnEveryEngine(tokens int) {
	for range 2 {
		for id := range 4 {
			s.post(chatOf(tokens)(100+id, 0))
		}
		time.Sleep(creditPause / 4)
	}
}

func TestConversationsStayWhateverHidesTheirBlocks(t *testing.T) {
	testtier.System.Require(t)
	silentTier := func(proxies int, body turnBody) func(*testing.T) {
		return func(t *testing.T) {
			s := startLiveSite(t, 4, proxies, mockengine.Config{Capacity: 128}, withSilentTier)
			s.hitOnEveryEngine(1500)
			s.wantChatsToStay(body, 3, 33)
			if !t.Failed() {
				routingtest.Await(t, "enable_kv_events", s.status)
			}
			if !t.Failed() && proxies == 1 { // each of several has too few responses per rank
				routingtest.Await(t, `"reason":"silent_tier","too_low":true`, s.workers)
			}
		}
	}
	sideBySide(t, map[string]func(*testing.T){
		"a silent tier":                   silentTier(1, chatOf(1500)),
		"a silent tier and three proxies": silentTier(3, chatOf(1500)),
		"a silent tier and plain prompts": silentTier(2, plainTurn),
		"lost batches": func(t *testing.T) {
			s := startLiveSite(t, 4, 1, mockengine.Config{}, withLostBatches)
			s.wantChatsToStay(chatOf(1500), 5, 54)
			routingtest.Await(t, "events_lost", s.status)
		},
		"blocks that exceed the chats": func(t *testing.T) {
			s := startLiveSite(t, 4, 1, mockengine.Config{BlockSize: 12288, Capacity: 16}, nil)
			s.hitOnEveryEngine(13000)
			s.wantChatsToStay(chatOf(8000), 3, 33)
		},
	})
}

// The prefix ends 452 tokens into a block.
func TestSharedPrefixSpreadsOverLargeBlocks(t *testing.T) {
	testtier.Long.Require(t)
	s := startLiveSite(t, 4, 1, mockengine.Config{Mamba: true, BlockSize: 528, Capacity: 1024}, nil)
	served := map[string]int{}
	for session := range 32 {
		prompt := append(consecutive(1, 8900), consecutive(10_000+1000*session, 300)...)
		res, _ := s.post(request.CompletionsPath, fmt.Sprintf(`{"model":"m","prompt":%s}`, checked(json.Marshal(prompt))))
		served[res.Header.Get(workerHeader)]++
		time.Sleep(creditPause)
	}
	t.Log(served)
	if slices.Max(slices.Collect(maps.Values(served))) > 16 {
		t.Error("one worker got more than half")
	}
}
