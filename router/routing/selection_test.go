package routing_test

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const predictedHeader, workerHeader, basisHeader = "X-Kvcluster-Predicted-Tokens", "X-Kvcluster-Worker", "X-Kvcluster-Basis"

// site is an index and the engines e0, e1, ... of model m. They read names as vLLM and SGLang do.
// Every prompt has the same five tokens, so an engine caches four for each adapter that it has used.
type site struct {
	index   *routingtest.Fake
	engines []*routingtest.Fake

	mu       sync.Mutex
	adapters [][]string        // of each engine
	loadable string            // an adapter that vLLM loads on first use
	cached   []map[string]bool // of each engine, by adapter
}

// newSite takes the kind and the adapters of each engine, such as "sglang a b".
func newSite(t *testing.T, engines ...string) *site {
	s := &site{index: routingtest.NewFake(t)}
	var workers []api.Worker
	for i, description := range engines {
		words := strings.Fields(description)
		e := routingtest.NewEngine(t)
		s.engines = append(s.engines, e)
		s.adapters = append(s.adapters, words[1:])
		s.cached = append(s.cached, map[string]bool{})
		e.Reply("/ready", "")
		e.Handle(routing.ModelsPath, s.locked(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"data":[{"id":"m","owned_by":%q,"max_model_len":4096}`, words[0])
			for _, name := range s.adapters[i] {
				fmt.Fprintf(w, `,{"id":%q,"parent":"m"}`, name)
			}
			fmt.Fprint(w, "]}")
		}))
		for _, path := range []string{request.ChatPath, request.CompletionsPath, request.MessagesPath, request.GeneratePath} {
			e.Handle(path, s.locked(func(w http.ResponseWriter, r *http.Request) { s.generate(w, r, i, words[0]) }))
		}
		workers = append(workers, routingtest.Worker(fmt.Sprint("e", i), "default", e.URL))
	}
	s.index.List(workers...)
	s.index.Handle("/query", s.locked(s.query))
	return s
}

func (s *site) locked(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s.mu.Lock()
		defer s.mu.Unlock()
		h(w, r)
	}
}

func (s *site) query(w http.ResponseWriter, r *http.Request) {
	var query client.Query
	_ = json.NewDecoder(r.Body).Decode(&query)
	scores := map[string]api.Score{}
	for i, cached := range s.cached {
		if cached[query.Lora] {
			scores[fmt.Sprint("e", i)] = api.Score{GPU: 4, CPU: 4, Disk: 4, DP: map[string]uint64{"0": 4}}
		}
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"instances": scores})
}

// generate responds with the adapter that it used and the tokens that it had cached.
func (s *site) generate(w http.ResponseWriter, r *http.Request, i int, kind string) {
	var request struct {
		Model    string
		LoraPath string `json:"lora_path"`
	}
	_ = json.NewDecoder(r.Body).Decode(&request)
	_, adapter, _ := strings.Cut(request.Model, ":")
	adapter = cmp.Or(adapter, request.LoraPath)
	status := http.StatusBadRequest
	if kind == "vllm" {
		adapter = request.Model
		status = http.StatusNotFound
		if adapter == "m" {
			adapter = ""
		}
	}
	if adapter != "" && adapter != s.loadable && !slices.Contains(s.adapters[i], adapter) {
		http.Error(w, "no such adapter", status)
		return
	}
	fmt.Fprintf(w, "%s %d", cmp.Or(adapter, "base"), map[bool]int{true: 4}[s.cached[i][adapter]])
	s.cached[i][adapter] = true
}

// start returns once the front end has read every engine's models.
func (s *site) start(t *testing.T, start startFunc, options ...func(*routing.Config)) frontEnd {
	cfg := routingtest.Config(s.index)
	for _, option := range options {
		option(&cfg)
	}
	s.mu.Lock()
	for i := range s.adapters {
		s.adapters[i] = append(s.adapters[i], fmt.Sprint("marker", i))
	}
	s.mu.Unlock()
	f := start(t, cfg)
	for i := range s.engines {
		f.awaitModels(fmt.Sprint("marker", i))
	}
	return f
}

// selects checks that requests are served with an adapter or by "base", and are predicted exactly.
func (f frontEnd) selects(path, names, want string) {
	f.Helper()
	for range 4 {
		res, text := f.post(path, `{`+names+`"text":"t","messages":[]}`)
		if want := want + " " + res.Header.Get(predictedHeader); res.StatusCode != http.StatusOK || text != want {
			f.Errorf("%s got %d %q from %s, want %q", names, res.StatusCode, text, res.Header.Get(workerHeader), want)
		}
	}
}

func TestNamesSelectWhatTheEngineSelects(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for _, fleet := range []struct {
			engines  []string
			listed   string
			requests [][2]string
		}{
			{[]string{"sglang", "sglang a"}, `"id":"m:a"`, [][2]string{
				{`"model":"m:a",`, "a"}, {`"model":"a",`, "base"}, {`"model":"m","lora_path":"a",`, "a"}, {`"lora_path":"a",`, "a"},
				{`"model":"default:a","lora_path":"b",`, "a"}, {``, "base"}, {`"model":"default",`, "base"}, {`"model":"gpt-4o",`, "base"},
			}},
			{[]string{"vllm", "vllm a"}, `"id":"a"`, [][2]string{{`"model":"a",`, "a"}, {`"model":"m","lora_path":"a",`, "base"}, {``, "base"}}},
			{[]string{"vllm a", "sglang a b", "sglang"}, `"id":"m:b"`, [][2]string{
				{`"model":"a",`, "a"}, {`"model":"m:a",`, "a"}, {`"model":"m","lora_path":"b",`, "b"}, {`"model":"default",`, "base"}, {`"model":"m",`, "base"},
			}},
		} {
			f := newSite(t, fleet.engines...).start(t, start)
			f.awaitModels(fleet.listed)
			for _, r := range fleet.requests {
				f.selects(request.ChatPath, r[0], r[1])
			}
			if fleet.engines[1] != "vllm a" {
				f.selects(request.GeneratePath, `"lora_path":"a",`, "a")
				f.selects(request.GeneratePath, ``, "base")
			}
			if _, list := f.fetch(f.url+routing.ModelsPath, ""); strings.Contains(list, `"id":"a"`) != strings.HasPrefix(fleet.engines[0], "vllm") {
				t.Errorf("%q list %s", fleet.engines, list)
			}
		}
	})
}

func TestAdaptersAreServedBeforeTheyAreListed(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for kind, name := range map[string]string{"vllm": "new", "sglang": "m:new"} {
			s := newSite(t, kind, kind, kind)
			s.loadable = "lazy"
			f := s.start(t, start)
			s.mu.Lock()
			s.adapters[1] = append(s.adapters[1], "new")
			s.mu.Unlock()
			f.selects(request.ChatPath, `"model":"`+name+`",`, "new")
			f.selects(request.ChatPath, `"model":"`+strings.Replace(name, "new", "lazy", 1)+`",`, "lazy")
		}
	})
}

// The tokenizer puts the token 1 before a text, unless it is a chat.
func TestTruncatedPromptIsScoredAsTheEngineCutsIt(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		s := newSite(t, "vllm")
		s.engines[0].Handle("/tokenize", func(w http.ResponseWriter, r *http.Request) {
			body := gjson.ParseBytes(checked(io.ReadAll(r.Body)))
			if body.Get("prompt").Exists() && body.Get("add_special_tokens").Raw != "false" {
				fmt.Fprint(w, `{"tokens":[1,2,3,4,5,6]}`)
			} else {
				fmt.Fprint(w, `{"tokens":[2,3,4,5,6]}`)
			}
		})
		f := s.start(t, start)
		const chat, text = `"messages":[],"truncate_prompt_tokens":`, `"prompt":"a","truncate_prompt_tokens":`
		for members, want := range map[string]string{ // queries leave out the last token
			chat + `3`:                                    "[4,5]",
			chat + `5`:                                    "[2,3,4,5]",
			chat + `3,"truncation_side":"right"`:          "[2,3]",
			chat + `-1,"max_tokens":4092`:                 "",
			text + `4`:                                    "[1,4,5]",
			text + `4,"add_special_tokens":false`:         "[3,4,5]",
			text + `4,"truncation_side":"left"`:           "",
			`"prompt":[7,8,9],"truncate_prompt_tokens":2`: "[8]",
		} {
			path := request.CompletionsPath
			if strings.HasPrefix(members, chat) {
				path = request.ChatPath
			}
			res, _ := f.post(path, `{"model":"m",`+members+`}`)
			got := ""
			if query, _ := s.index.Last("/query"); res.Header[predictedHeader] != nil {
				got = gjson.Get(query, "token_ids").Raw
			}
			if res.StatusCode != http.StatusOK || got != want {
				t.Errorf("%s: status %d, scored %q, want %q", members, res.StatusCode, got, want)
			}
		}
	})
}

// The context has 4,096 tokens.
func TestPromptIsCutToFitAsTheEnginesVersionDoes(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for version, want := range map[string]string{"0.31.0": "[4,5]", "0.32.0rc1": "[2,3,4,5]"} {
			s := newSite(t, "vllm")
			s.engines[0].Reply("/version", `{"version":"`+version+`"}`)
			s.engines[0].Handle("/tokenize", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"tokens":[2,3,4,5,6]}`) })
			f := s.start(t, start)
			for path, prompt := range map[string]string{request.ChatPath: `"messages":[]`, request.CompletionsPath: `"prompt":[2,3,4,5,6]`} {
				res, _ := f.post(path, `{"model":"m","truncate_prompt_tokens":-1,"max_tokens":4093,`+prompt+`}`)
				query, _ := s.index.Last("/query")
				if got := gjson.Get(query, "token_ids").Raw; res.Header[predictedHeader] == nil || got != want {
					t.Errorf("%s of %s: scored %s with the prediction %q, want %s", path, version, got, res.Header[predictedHeader], want)
				}
			}
		}
	})
}

func conversationTurn(session, turn int) string {
	messages := fmt.Sprintf(`{"role":"user","content":"question %d"}`, session) + strings.Repeat(`,{"role":"assistant","content":"a"},{"role":"user","content":"q"}`, turn)
	return `{"model":"m","system":"shared","messages":[` + messages + `]}`
}

func TestConversationsReturnWithoutScores(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for _, c := range []struct {
			basis, path string
			fail        func(*site)
			session     bool
		}{
			{basis: "no_prompt", path: request.MessagesPath, fail: func(*site) {}},
			{basis: "no_prompt", path: request.MessagesPath, fail: func(*site) {}, session: true},
			{basis: "index_failed", path: request.ChatPath, fail: func(s *site) { s.index.Fail("/query", http.StatusInternalServerError) }},
			{basis: "tokenizer_failed", path: request.ChatPath, fail: func(s *site) {
				for _, e := range s.engines {
					e.Fail("/tokenize", http.StatusInternalServerError)
				}
			}},
		} {
			s := newSite(t, "sglang", "sglang", "sglang", "sglang")
			replicas := []frontEnd{s.start(t, start), s.start(t, start)}
			homes := map[int]string{}
			used := map[string]bool{}
			c.fail(s)
			for turn := range 4 {
				for i := range 8 {
					session := (i*(2*turn+1) + turn) % 8 // in another order each time
					body := conversationTurn(session, turn)
					var header []string
					if c.session { // as an agent that rewrites its history
						body = conversationTurn(turn, 0)
						header = []string{"X-Session-Id", fmt.Sprint(session)}
					}
					res, _ := replicas[turn%2].post(c.path, body, header...)
					worker := res.Header.Get(workerHeader)
					homes[session] = cmp.Or(homes[session], worker)
					used[worker] = true
					if worker != homes[session] || res.Header.Get(basisHeader) != c.basis || res.Header[predictedHeader] != nil {
						t.Fatalf("%s: turn %d of a conversation on %s: %d %v", c.basis, turn, homes[session], res.StatusCode, res.Header)
					}
				}
			}
			if len(used) < 3 {
				t.Errorf("%s: eight conversations used only %v", c.basis, used)
			}
		}
	})
}

// holdStream sends the first event, and each of the others when next is signaled.
func holdStream(next <-chan struct{}, events ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for _, event := range events {
			fmt.Fprint(w, event, "\n\n")
			w.(http.Flusher).Flush()
			select {
			case <-next:
			case <-r.Context().Done():
			}
		}
	}
}

func TestOneSessionCannotOverloadAnEngine(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		s := newSite(t, "sglang", "sglang", "sglang", "sglang")
		f := s.start(t, start)
		counts := map[string]int{}
		for _, e := range s.engines {
			e.Handle(request.MessagesPath, holdStream(nil, "data: {}"))
		}
		for range 24 {
			res := f.open(f.url+request.MessagesPath, conversationTurn(0, 0))
			defer res.Body.Close()
			counts[res.Header.Get(workerHeader)]++
			if counts[res.Header.Get(workerHeader)] > 10 { // 1.25 × 6 + 3
				t.Fatalf("open requests: %v", counts)
			}
		}
	})
}

func TestKeepAliveCommentIsNotTheFirstToken(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		s := newSite(t, "vllm")
		next := make(chan struct{})
		f := s.start(t, start)
		s.engines[0].Handle(request.ChatPath, holdStream(next, ": keep-alive", `data: {"choices":[]}`))
		res := f.open(f.url+request.ChatPath, `{"model":"m","stream":true,"messages":[]}`)
		defer res.Body.Close()
		events := bufio.NewReader(res.Body)
		for _, want := range []string{`"queued":5`, `"queued":0`} {
			checked(events.ReadString('\n'))
			checked(events.ReadString('\n'))
			load := f.open(f.monitoring+"/load", "")
			lines := bufio.NewScanner(load.Body)
			for lines.Scan() && !strings.Contains(lines.Text(), `"queued"`) {
			}
			if load.Body.Close(); !strings.Contains(lines.Text(), want) {
				t.Errorf("load %s, want %s", lines.Text(), want)
			}
			next <- struct{}{}
		}
		checked(io.ReadAll(events))
	})
}

func TestToolInputIsNotAnError(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		s := newSite(t, "vllm", "vllm", "vllm")
		f := s.start(t, start)
		for _, e := range s.engines {
			e.Reply(request.MessagesPath, `{"type":"message","content":[{"type":"tool_use","input":{"code":503,"error":{"code":500}}}]}`)
		}
		for session := range 18 {
			f.post(request.MessagesPath, conversationTurn(session, 0))
		}
		if metrics := f.metrics(); strings.Contains(metrics, "rank_out{") || !strings.Contains(metrics, `ejections_total{reason="errors"} 0`) {
			t.Errorf("an engine was blamed:\n%s", metrics)
		}
	})
}

// The timeout of tokenization is a minute, so a request that waited for it would not be scored.
func TestEnginesTokenizeWhenTheTokenizerHangs(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for name, h := range map[string]http.HandlerFunc{"hangs": routingtest.Stall, "lacks the model": http.NotFound} {
			tokenizer := routingtest.NewEngine(t)
			tokenizer.Handle("/tokenize", h)
			f := newSite(t, "vllm", "vllm").start(t, start, func(c *routing.Config) { c.Tokenizers = []*url.URL{checked(url.Parse(tokenizer.URL))} })
			f.selects(request.ChatPath, `"model":"m",`, "base")
			f.selects(request.ChatPath, `"model":"m",`, "base")
			if n := tokenizer.Count("/tokenize"); name == "hangs" && n > 3 {
				t.Errorf("%d requests waited for a tokenizer that hangs", n)
			}
		}
	})
}

func TestAtMostThreeRequestsWaitWhenNothingTokenizes(t *testing.T) {
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		s := newSite(t, "vllm")
		s.engines[0].Handle(request.ChatPath+"/render", routingtest.Stall)
		f := s.start(t, start, func(c *routing.Config) { c.TokenizeTimeout = 20 * time.Millisecond })
		for range 8 {
			if res, _ := f.post(request.ChatPath, conversationTurn(0, 0)); res.Header.Get(basisHeader) != "tokenizer_failed" {
				t.Fatalf("%d %v", res.StatusCode, res.Header)
			}
		}
		if n := s.engines[0].Count(request.ChatPath + "/render"); n > 3 {
			t.Errorf("%d requests waited", n)
		}
	})
}
