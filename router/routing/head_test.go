package routing_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const documentTokens = 20_000

func repeated(id, n int) string { return strings.Repeat(fmt.Sprintf("w%06d ", id), n) }

// aboutDocument returns a first turn.
func aboutDocument(system string, id int, query string) string {
	return fmt.Sprintf(`{"model":"m","messages":[{"role":"system","content":%q},{"role":"user","content":%q}]}`, system, repeated(id, documentTokens)+query)
}

// startWithHeads starts a router, and has it check the head of a chat for the clients of post and Send.
func (s *chatSite) startWithHeads() {
	s.start(1)
	s.post(request.ChatPath, aboutDocument("", 999, ""))
	if _, _, err := routingtest.Send(s.Context(), s.url, "POST "+request.ChatPath, aboutDocument("", 998, "")); err != nil {
		s.Fatal(err)
	}
}

// holdWholePrompts lets the tokenizers finish only heads and short prompts, until release is called.
func (s *chatSite) holdWholePrompts() (release func()) {
	released := make(chan struct{})
	s.renderWith(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > int64(len(repeated(0, documentTokens))) {
			select {
			case <-released:
			case <-r.Context().Done():
			}
		}
		s.render(w, r)
	})
	return func() { close(released) }
}

// store has an engine cache a request of which no router knows.
func (s *chatSite) store(engine int, body string) {
	frontEnd{T: s.T, url: s.engines[engine].URL}.post(request.ChatPath, body)
}

// wantHit sends a request, and checks its prediction. The worker is "" if any will do.
func (s *chatSite) wantHit(body, worker string, tokens int) {
	s.Helper()
	res, text := s.post(request.ChatPath, body)
	cached := gjson.Get(text, "usage.cache_read_input_tokens").Int()
	h := res.Header
	exact := h.Get(basisHeader) == "cache" && h.Get(predictedHeader) == strconv.Itoa(tokens)
	if !exact || cached != int64(tokens) || worker != "" && h.Get(workerHeader) != worker {
		s.Errorf("%d cached with %v; want %d on %q", cached, h, tokens, worker)
	}
}

func TestLongFirstTurnsWaitOnlyForTheirHead(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.start(1)
		for i, path := range chatPaths {
			s.teach(path)
			s.renderWith(s.render)
			s.wantBases(&chat{path: path, id: 100 + i, tokens: documentTokens}, "cache") // its head is checked
			release := s.holdWholePrompts()
			c := &chat{path: path, id: i, tokens: documentTokens}
			s.wantBases(c, "cache", "prefix")
			if body, _ := s.engines[engineOf(c)].Last(path); strings.Count(body, repeated(i+1, 1)) != documentTokens+64 || c.cached != documentTokens {
				s.Errorf("the engine got %d bytes: %+v", len(body), c)
			}
			release()
			routingtest.Await(s.T, "true", func() string {
				c.ask(s.frontEnd)
				return fmt.Sprint(c.basis == "prefix" && c.predicted > documentTokens-64)
			})
		}
	})
}

func TestHeadReachesBeyondASharedSystemPrompt(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.startWithHeads()
		const shared = 4000
		system := repeated(1, shared)
		for engine := range s.engines {
			s.store(engine, aboutDocument(system, 10+engine, ""))
		}
		s.wantHit(aboutDocument(system, 12, "w2"), "e2", shared+documentTokens)
		s.wantHit(aboutDocument(system, 11, "w2"), "e1", shared+documentTokens)
		s.holdWholePrompts()
		s.wantHit(aboutDocument(system, 20, "w2"), "", shared)
	})
}

func TestHeldDocumentIsFoundByItsHead(t *testing.T) {
	const kept = documentTokens
	const chunk = 4096
	for name, held := range map[string]func(tokens uint64) (api.Tiers, api.Prefixes){
		"without a checkpoint in the head": func(tokens uint64) (api.Tiers, api.Prefixes) {
			return api.Tiers{}, api.Prefixes{FullAttention: tokens}
		},
		"in chunks that exceed the shortest head": func(tokens uint64) (api.Tiers, api.Prefixes) {
			return api.Tiers{CPU: tokens / chunk * chunk, Disk: tokens / chunk * chunk}, api.Prefixes{}
		},
		"in large chunks": func(tokens uint64) (api.Tiers, api.Prefixes) {
			return api.Tiers{CPU: tokens / 1024 * 1024, Disk: tokens / 1024 * 1024}, api.Prefixes{}
		},
	} {
		runChats(t, func(s *chatSite) {
			if strings.Contains(name, "exceed") {
				s.prefixSteps = map[int]uint32{2: chunk}
			}
			s.scoreOneHolder(func(tokens uint64) (api.Tiers, api.Prefixes) {
				if tokens >= kept {
					return api.Tiers{GPU: kept, CPU: kept, Disk: kept}, api.Prefixes{FullAttention: kept}
				}
				return held(tokens)
			})
			s.startWithHeads()
			for id := range 4 {
				if res, _ := s.post(request.ChatPath, aboutDocument("", id, "w9")); res.Header.Get(predictedHeader) != strconv.Itoa(kept) {
					s.Errorf("%s: %v", name, res.Header)
				}
			}
		})
	}
}

// scoreOneHolder makes the index score only e2, by the tokens of the query's blocks before the one that no rank holds.
func (s *chatSite) scoreOneHolder(score func(tokens uint64) (api.Tiers, api.Prefixes)) {
	table := api.NewRankTable([]api.RankID{{Instance: "e2"}})
	s.index.Handle("/query", func(w http.ResponseWriter, r *http.Request) {
		tokens := gjson.GetBytes(checked(io.ReadAll(r.Body)), "token_ids.#").Uint()
		if r.Header.Get(api.WholePromptHeader) != "" {
			tokens -= chatBlock
		}
		tiers, own := score(tokens / chatBlock * chatBlock)
		scores := api.RankScores{Table: table, Runs: []api.Run{{End: 1, Tiers: tiers}}, Prefixes: []api.Prefixes{own}}
		w.Header().Set("Content-Type", api.CompactScores)
		_, _ = w.Write(scores.AppendCompact(nil, 0))
	})
}

// A node states no step for a hybrid model with a lower tier, and a node before version 1.2 never does.
func TestModelWithoutAPrefixStepGetsNoHead(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.prefixSteps = map[int]uint32{2: 0}
		s.scoreOneHolder(func(tokens uint64) (api.Tiers, api.Prefixes) {
			if tokens >= documentTokens {
				return api.Tiers{CPU: documentTokens, Disk: documentTokens}, api.Prefixes{CPU: documentTokens}
			}
			return api.Tiers{}, api.Prefixes{}
		})
		s.startWithHeads()
		if res, _ := s.post(request.ChatPath, aboutDocument("", 1, "w9")); res.Header.Get(predictedHeader) != strconv.Itoa(documentTokens) {
			s.Error(res.Header)
		}
	})
}

// rewriting applies a chat template that rearranges the two messages of aboutDocument.
func (s *chatSite) rewriting(template func(system, user string) string) {
	apply := func(h http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			texts := gjson.GetBytes(checked(io.ReadAll(r.Body)), "messages.#.content").Array()
			r.Body = io.NopCloser(strings.NewReader(template(texts[0].Str, texts[1].Str)))
			h(w, r)
		}
	}
	s.renderWith(apply(s.render))
	for i, e := range s.engines {
		e.Handle(request.ChatPath, apply(s.generate(i)))
	}
}

func TestTemplateMayMoveTheSystemPromptBehindTheHead(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.rewriting(func(system, user string) string { return user + " " + system })
		s.startWithHeads()
		s.store(3, aboutDocument(repeated(1, 1000), 2, "w3"))
		s.wantHit(aboutDocument(repeated(1, 1000), 2, "w4"), "e3", documentTokens)
	})
}

func TestTemplateThatReadsTheOmittedTextLosesItsHeads(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.rewriting(func(_, user string) string { return fmt.Sprint("w", len(user), " ", user) })
		s.start(1)
		for id := range 3 {
			s.store(3, aboutDocument("", id, "w3"))
			s.wantHit(aboutDocument("", id, "w4"), "e3", documentTokens)
		}
	})
}

func TestRequestJoinsOneInFlightThatWasRoutedByItsHead(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.startWithHeads()
		arrived := make(chan int)
		finish := make(chan struct{})
		defer close(finish)
		for i, e := range s.engines {
			e.Handle(request.ChatPath, func(http.ResponseWriter, *http.Request) {
				arrived <- i
				<-finish
			})
		}
		for id := range 2 {
			var engines []int
			for turn := range 3 {
				go func() { // the test ends before the response
					_, _, _ = routingtest.Send(s.Context(), s.url, "POST "+request.ChatPath, aboutDocument("", id, fmt.Sprint("w", turn)))
				}()
				engines = append(engines, <-arrived)
			}
			if len(slices.Compact(engines)) != 1 {
				s.Errorf("document %d went to %v", id, engines)
			}
		}
	})
}

// Claude Code changes its billing block in each request, and vLLM drops it.
func TestRequestJoinsOneInFlightThatIsSpelledDifferently(t *testing.T) {
	spellings := []string{
		`{"role":"user","content":"%s"}`,
		`{"content":[{"type":"text","text":"%s","cache_control":{"type":"ephemeral"}}],"role":"user"}`,
		`{ "r\u006fle": "user", "content": "%s" }`,
	}
	ask := func(id, turn int) string {
		const format = `{"model":"m","system":[{"type":"text","text":"x-anthropic-billing-header: cch=%d;"}],"messages":[%s]}`
		return fmt.Sprintf(format, turn, fmt.Sprintf(spellings[turn], repeated(id, documentTokens)+fmt.Sprint("w", turn)))
	}
	runChats(t, func(s *chatSite) {
		s.start(1)
		send := func(body string) { // the test ends before most responses
			_, _, _ = routingtest.Send(s.Context(), s.url, "POST "+request.MessagesPath, body)
		}
		send(ask(999, 0)) // its head is checked
		arrived := make(chan int)
		finish := make(chan struct{})
		defer close(finish)
		for i, e := range s.engines {
			e.Handle(request.MessagesPath, func(http.ResponseWriter, *http.Request) {
				arrived <- i
				<-finish
			})
		}
		for id := range 2 {
			var engines []int
			for turn := range spellings {
				go send(ask(id, turn))
				engines = append(engines, <-arrived)
			}
			if len(slices.Compact(slices.Clone(engines))) != 1 {
				s.Errorf("document %d went to %v", id, engines)
			}
		}
	})
}

func TestPromptThatWasRoutedByItsHeadCountsOnceAndWhole(t *testing.T) {
	runChats(t, func(s *chatSite) {
		const shared = 320
		s.store(1, aboutDocument(repeated(1, shared), 2, ""))
		s.startWithHeads()
		var counted atomic.Value
		counted.Store("")
		s.index.Handle("/query", func(w http.ResponseWriter, r *http.Request) {
			body := checked(io.ReadAll(r.Body))
			if r.Header.Get(api.WholePromptHeader) == "" {
				q := gjson.ParseBytes(body)
				counted.Store(fmt.Sprintf("%s[%s %s %s]", counted.Load(), q.Get("token_ids.#"), q.Get("candidates"), r.Header.Get(api.HeldBeforeHeader)))
			}
			r.Body = io.NopCloser(bytes.NewReader(body))
			s.query(w, r)
		})
		s.wantHit(aboutDocument(repeated(1, shared), 3, "w4"), "e1", shared)
		all := func() string { return fmt.Sprint("<", counted.Load(), ">") }
		routingtest.Await(s.T, fmt.Sprintf("<[%d [] 20,20,20,20]>", shared+documentTokens), all)
		counted.Store("")
		s.wantHit(aboutDocument("", 5, "w4"), "", 0)
		routingtest.Await(s.T, fmt.Sprintf("<[%d [] 0,0,0,0]>", documentTokens), all)
	})
}

func TestPromptThatIsNeverTokenizedCountsByItsHead(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.startWithHeads()
		counted := s.countQueries()
		s.renderWith(func(w http.ResponseWriter, r *http.Request) {
			if r.ContentLength > int64(len(repeated(0, documentTokens))) {
				w.WriteHeader(http.StatusBadRequest)
				return
			}
			s.render(w, r)
		})
		s.wantHit(aboutDocument("", 1, ""), "", 0)
		routingtest.Await(s.T, "1 queries", counted.String)

		ctx, cancel := context.WithCancel(s.Context())
		defer cancel()
		for _, e := range s.engines {
			e.Handle(request.ChatPath, func(w http.ResponseWriter, r *http.Request) {
				cancel()
				routingtest.Stall(w, r)
			})
		}
		_, _, _ = routingtest.Send(ctx, s.url, "POST "+request.ChatPath, aboutDocument("", 2, "")) // it is canceled
		routingtest.Await(s.T, "2 queries", counted.String)
	})
}

// The engines keep every prompt, but the index shows none.
func TestLongPlainPromptReturnsToASilentTier(t *testing.T) {
	runChats(t, func(s *chatSite) {
		for _, e := range s.engines {
			e.Handle(request.CompletionsPath+"/render", s.render)
		}
		counted := s.countQueries()
		s.start(1)
		for id := range 4 {
			var workers []string
			for turn := range 2 {
				prompt := checked(json.Marshal(repeated(id, documentTokens*(1+3*turn))))
				res, _ := s.post(request.CompletionsPath, fmt.Sprintf(`{"model":"m","prompt":%s}`, prompt))
				workers = append(workers, res.Header.Get(workerHeader))
				routingtest.Await(s.T, fmt.Sprint(2*id+turn+1, " queries"), counted.String)
			}
			if workers[0] != workers[1] {
				s.Errorf("prompt %d went to %v", id, workers)
			}
		}
	})
}

func TestOnlyTheWholePromptShowsWhichContextsHoldIt(t *testing.T) {
	runChats(t, func(s *chatSite) {
		for i, e := range s.engines {
			e.Reply(routing.ModelsPath, fmt.Sprintf(`{"data":[{"id":"m","max_model_len":%d}]}`, documentTokens+i-1))
		}
		s.start(1)
		for id := range 3 {
			s.wantHit(aboutDocument("", id, "w9"), "e3", 0)
		}
	})
}
