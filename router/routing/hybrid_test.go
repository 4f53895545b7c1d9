package routing_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func startNode(t *testing.T) (address string) {
	cfg := node.Defaults()
	cfg.Name = "index"
	cfg.Router.Address = "127.0.0.1:0"
	listening := make(chan string, 1)
	cfg.Router.OnListen = func(a net.Addr) { listening <- a.String() }
	ended := make(chan error, 1)
	go func() { ended <- node.Run(t.Context(), cfg, slog.New(slog.DiscardHandler)) }()
	select {
	case address = <-listening:
		t.Cleanup(func() { <-ended })
	case err := <-ended:
		t.Fatal(err)
	}
	return address
}

// startMambaEngines runs mock engines of model m in real time, and registers them as e1, e2 and so on.
func startMambaEngines(t *testing.T, index string, n int) {
	cfg := mockengine.Config{Model: "m", Mamba: true, AnnounceCopies: true, SingleRemovals: true, DecodeRate: 1000, PrefillRate: 100_000}
	startEngines(t, index, n, cfg, nil)
}

func startEngines(t *testing.T, index string, n int, cfg mockengine.Config, front mockfleet.Front) {
	fleet := checked(mockfleet.Start(n, cfg, front, slog.New(slog.DiscardHandler)))
	var running sync.WaitGroup
	t.Cleanup(func() {
		running.Wait()
		fleet.Close()
	})
	for _, engine := range fleet.Engines {
		running.Go(func() {
			if err := engine.Run(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	if err := fleet.Register(t.Context(), index, "e"); err != nil {
		t.Fatal(err)
	}
}

func consecutive(first, n int) (tokens []uint32) {
	for i := range n {
		tokens = append(tokens, uint32(first+i))
	}
	return tokens
}

// One engine would miss the first two requests about each document.
func TestRequestsAboutADocumentMeetOnMambaEngines(t *testing.T) {
	const engines, documents, rounds, documentTokens = 8, 12, 6, 1024
	const pause = 2500 * time.Millisecond // outlasts the credit of a request that was just routed
	throughBothFrontEnds(t, func(t *testing.T, launch startFunc) {
		t.Parallel()
		address := startNode(t)
		startMambaEngines(t, address, engines)
		index := checked(client.New(address, routingtest.Timeout))
		defer index.Close()
		cfg := routing.Defaults(address)
		cfg.PublicRouting = true // an engine's first response has a prediction too
		cfg.IndexTimeout = routingtest.Timeout
		cfg.ProbeTimeout = routingtest.Timeout
		f := launch(t, cfg)
		routingtest.Await(t, fmt.Sprintf("kvcluster_proxy_ranks %d\n", engines), f.metrics)
		routingtest.Await(t, "kvcluster_proxy_engines_without_models 0\n", f.metrics)

		hits := 0
		used := map[string]bool{}
		for round := range rounds {
			if round > 0 {
				time.Sleep(pause)
			}
			for document := range documents {
				prompt := append(consecutive(2000*document, documentTokens), consecutive(100_000+100*round, 50)...)
				res, text := f.post(request.CompletionsPath, fmt.Sprintf(`{"model":"m","prompt":%s}`, checked(json.Marshal(prompt))))
				cached := int(gjson.Get(text, "usage.prompt_tokens_details.cached_tokens").Int())
				if predicted := res.Header.Get(predictedHeader); predicted != strconv.Itoa(cached) {
					t.Errorf("status %d: predicted %q tokens, and %d were cached", res.StatusCode, predicted, cached)
				}
				hits += cached / documentTokens
				used[res.Header.Get(workerHeader)] = true
				awaitIndexed(t, index, prompt)
			}
		}
		if want := documents * (rounds - 2); hits < want*9/10 || len(used) < engines/2 {
			t.Errorf("%d hits on %d engines; one engine gives %d", hits, len(used), want)
		}
	})
}

// awaitIndexed returns once a worker has a score for all whole blocks of the prompt.
func awaitIndexed(t *testing.T, index *client.Client, prompt []uint32) {
	routingtest.Await(t, fmt.Sprintf("GPU:%d ", len(prompt)/16*16), func() string {
		return fmt.Sprintf("%+v", checked(index.QueryRanks(t.Context(), client.Query{Model: "m", Tokens: prompt})).Runs)
	})
}

// The engines cache every turn, but the index shows none.
func TestConversationsStayWhereTheIndexCannotSeeTheirHits(t *testing.T) {
	table := api.NewRankTable([]api.RankID{{Instance: "e0"}, {Instance: "e1"}, {Instance: "e2"}, {Instance: "e3"}})
	for name, scores := range map[string]api.RankScores{
		"the nodes show only a system prompt": {Table: table, Runs: []api.Run{{End: 4, Tiers: api.Tiers{GPU: 16, CPU: 16, Disk: 16}}}},
		"the publishers omit all blocks":      {Table: table, Prefixes: []api.Prefixes{}},
	} {
		t.Run(name, func(t *testing.T) {
			runChats(t, func(s *chatSite) {
				for _, path := range []string{"/query", "/query_by_hash"} {
					s.index.Handle(path, func(w http.ResponseWriter, _ *http.Request) {
						w.Header().Set("Content-Type", api.CompactScores)
						_, _ = w.Write(scores.AppendCompact(nil, 0))
					})
				}
				s.start(1)
				// The first requests are shorter than a stride, so no credit holds the later ones.
				used := map[string]bool{}
				for i := range 8 {
					c := &chat{id: i, tokens: 60}
					s.wantBases(c, "cache", "cache")
					used[c.worker] = true
					var workers [2]string
					for n := range workers {
						res, _ := s.post(request.CompletionsPath, tokenPrompt(i, 100+n), "X-Session-Id", fmt.Sprint("s", i))
						workers[n] = res.Header.Get(workerHeader)
					}
					if workers[0] == "" || workers[0] != workers[1] {
						s.Errorf("session %d: workers %q", i, workers)
					}
				}
				if len(used) < 2 {
					s.Errorf("only %v were used", used)
				}
			})
		})
	}
}
