package routing_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const chatBlock = 16

// chatSite is four engines with prefix caches, and an exact index of them. A word such as w7, a or b is a
// token, and img7 is an image of two blocks.
type chatSite struct {
	*scenario
	mu          sync.Mutex
	caches      [4]map[uint64]bool // by sequence hash
	tokenized   int                // tokens
	lengths     []int              // of the tokenized prompts
	imageHashes bool               // the render routes give them
	latestOnly  bool               // as on a hybrid model, a prefix is reusable only at the end of the last request
	reportsNone bool               // usage contradicts the index
	models      []string           // of each engine; nil = the index ignores a query's model
}

func tokensOf(r *http.Request) (q client.Query) {
	for word := range strings.FieldsFuncSeq(string(checked(io.ReadAll(r.Body))), func(c rune) bool { return c == ' ' || c == '"' }) {
		if strings.HasPrefix(word, "img") {
			q.Multimodal = append(q.Multimodal, client.Media{Identifier: word, Offset: len(q.Tokens), Length: 2 * chatBlock})
			q.Tokens = append(q.Tokens, make([]uint32, 2*chatBlock)...)
		} else if word == "a" || word == "b" {
			q.Tokens = append(q.Tokens, 1<<20+uint32(word[0]))
		} else if word[0] == 'w' {
			q.Tokens = append(q.Tokens, uint32(checked(strconv.Atoi(word[1:]))))
		}
	}
	return q
}

func chainOf(q client.Query) []uint64 {
	var spans []blockhash.Span
	for _, m := range q.Multimodal {
		spans = append(spans, blockhash.Span{Offset: m.Offset, Length: m.Length, Hash: blockhash.ItemHash([]byte(m.Identifier))})
	}
	content := blockhash.Content{Tokens: q.Tokens, BlockSize: chatBlock, Window: chatBlock}.WithSpans(spans)
	return blockhash.AppendSequence(nil, content.AppendLocals(q.Hashes, blockhash.NamespaceSeed(q.Lora, q.Salt)))
}

func (s *chatSite) cached(engine int, chain []uint64) int {
	for len(chain) > 0 && !s.caches[engine][chain[len(chain)-1]] {
		chain = chain[:len(chain)-1]
	}
	return len(chain) * chatBlock
}

func (s *chatSite) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *chatSite) query(w http.ResponseWriter, r *http.Request) {
	var q client.Query
	_ = json.NewDecoder(r.Body).Decode(&q) // the scores would be wrong
	s.mu.Lock()
	defer s.mu.Unlock()
	scores := map[string]api.Score{}
	chain := chainOf(q)
	for i := range s.caches {
		if s.models != nil && s.models[i] != q.Model {
			continue
		}
		if n := uint64(s.cached(i, chain)); n > 0 {
			scores[fmt.Sprint("e", i)] = api.Score{GPU: n, CPU: n, Disk: n, DP: map[string]uint64{"0": n}}
		}
	}
	_ = json.NewEncoder(w).Encode(api.Scores{Instances: scores})
}

func (s *chatSite) render(w http.ResponseWriter, r *http.Request) {
	q := tokensOf(r)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.lengths, len(q.Tokens)) { // a busy machine causes hedges
		s.lengths = append(s.lengths, len(q.Tokens))
		s.tokenized += len(q.Tokens)
	}
	fmt.Fprintf(w, `{"token_ids":%s`, checked(json.Marshal(q.Tokens)))
	if m := q.Multimodal; s.imageHashes && m != nil {
		fmt.Fprintf(w, `,"features":{"mm_hashes":{"image":[%q]},"mm_placeholders":{"image":[{"offset":%d,"length":%d}]}}`, m[0].Identifier, m[0].Offset, m[0].Length)
	}
	fmt.Fprint(w, "}")
}

func (s *chatSite) generate(engine int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		chain := chainOf(tokensOf(r))
		s.mu.Lock()
		defer s.mu.Unlock()
		fmt.Fprintf(w, `{"usage":{"cache_read_input_tokens":%d}}`, map[bool]int{false: s.cached(engine, chain)}[s.reportsNone])
		for i, hash := range chain {
			s.caches[engine][hash] = !s.latestOnly || i == len(chain)-1
		}
	}
}

var chatPaths = []string{request.ChatPath, request.MessagesPath, request.ResponsesPath}

func runChats(t *testing.T, run func(*chatSite)) {
	runScenario(t, func(base *scenario) {
		s := &chatSite{scenario: base}
		s.engines = append(s.engines, routingtest.NewEngine(s.T))
		s.blockSize = chatBlock
		s.index.Handle("/query", s.query)
		s.index.Handle("/query_by_hash", s.query)
		s.renderWith(s.render)
		for i, e := range s.engines {
			s.caches[i] = map[uint64]bool{}
			e.Reply(routing.ModelsPath, `{"data":[{"id":"m"}]}`)
			for _, path := range chatPaths {
				e.Handle(path, s.generate(i))
			}
		}
		run(s)
	})
}

func (s *chatSite) renderWith(h http.HandlerFunc) {
	for _, e := range s.engines {
		for _, path := range chatPaths {
			e.Handle(path+"/render", h)
		}
	}
}

// chat is a conversation. Its first turn has a number of tokens, and each later one adds 65.
type chat struct {
	path, model string
	id, tokens  int
	image       bool

	turns             int
	worker, basis     string
	predicted, cached int64
}

// ask sends the next turn, and reports whether it stayed on the last worker.
func (c *chat) ask(f frontEnd, header ...string) bool {
	word := fmt.Sprintf("w%06d ", c.id+1)
	image := ""
	list := "messages"
	if c.image {
		image = fmt.Sprintf(`{"type":"image_url","image_url":"img%d"},`, c.id)
	}
	if c.path == request.ResponsesPath {
		list = "input"
	}
	later := strings.Repeat(`,{"role":"assistant","content":"w0"},{"role":"user","content":"`+strings.Repeat(word, 64)+`"}`, c.turns)
	res, text := f.post(cmp.Or(c.path, request.ChatPath), fmt.Sprintf(`{"model":%q,%q:[{"role":"user","content":[%s{"text":"%s"}]}%s]}`, cmp.Or(c.model, "m"), list, image, strings.Repeat(word, c.tokens), later), header...)
	before := c.worker
	c.turns++
	c.worker = res.Header.Get(workerHeader)
	c.basis = res.Header.Get(basisHeader)
	c.predicted = gjson.Parse(res.Header.Get(predictedHeader)).Int()
	c.cached = gjson.Get(text, "usage.cache_read_input_tokens").Int()
	return res.StatusCode == http.StatusOK && (before == "" || before == c.worker)
}

func (s *chatSite) wantBases(c *chat, bases ...string) {
	s.Helper()
	for _, want := range bases {
		if stayed := c.ask(s.frontEnd); !stayed || c.basis != want {
			s.Errorf("stayed %v: %+v; want basis %s", stayed, c, want)
		}
	}
}

// teach shows the router that further turns of a chat only append tokens.
func (s *chatSite) teach(path string) {
	s.Helper()
	s.wantBases(&chat{path: path, id: 900 + len(path), tokens: 999}, "cache", "cache", "prefix")
}

func TestLaterTurnsWaitForNoTokenizer(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.start(1)
		for i, path := range chatPaths {
			c := &chat{path: path, id: i, tokens: 1000}
			s.renderWith(s.render)
			s.teach(path)
			s.wantBases(c, "cache")
			s.renderWith(routingtest.Stall)
			s.wantBases(c, slices.Repeat([]string{"prefix"}, 8)...)
			if c.predicted != 976 || c.cached != 1440 {
				s.Errorf("%+v", c)
			}
		}
	})
}

func TestRefreshesTokenizeLittleAndLoseNoReuse(t *testing.T) {
	for n, most := range map[int]float64{1: 0.2, 4: 0.55} {
		runChats(t, func(s *chatSite) {
			var replicas []frontEnd
			for range n {
				s.start(1)
				replicas = append(replicas, s.frontEnd)
			}
			c := &chat{tokens: 1000}
			sent := 0
			for turn := range 32 {
				if !c.ask(replicas[turn%n]) || c.predicted > c.cached {
					s.Fatalf("%+v", c)
				}
				sent += c.tokens + 65*turn
			}
			s.locked(func() {
				s.Logf("%d replicas tokenized %d of %d tokens", n, s.tokenized, sent)
				if float64(s.tokenized) > most*float64(sent) {
					s.Errorf("want at most %g", most)
				}
			})
			routingtest.Await(s.T, "true", func() string { c.ask(s.frontEnd); return fmt.Sprint(c.basis == "prefix" && c.predicted > 2000) })
		})
	}
}

func TestDoubtfulMemoryIsReplacedByTokens(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.start(1)
		s.teach("")
		id := 0
		for name, change := range map[string]func(c *chat, home int) (header []string){
			"evicted, and cached elsewhere": func(c *chat, home int) []string {
				s.locked(func() { s.caches[home], s.caches[3-home] = s.caches[3-home], s.caches[home] })
				c.worker = fmt.Sprint("e", 3-home)
				return nil
			},
			"moved by another replica": func(c *chat, home int) []string {
				c.turns += 20
				c.ask(frontEnd{T: s.T, url: s.engines[3-home].URL})
				c.worker = fmt.Sprint("e", 3-home)
				return nil
			},
			"edited":         func(c *chat, _ int) []string { c.tokens++; return nil },
			"repeated":       func(c *chat, _ int) []string { c.turns = 0; return nil },
			"another client": func(*chat, int) []string { return []string{"Authorization", "Bearer other"} },
			"contradicted": func(c *chat, _ int) []string {
				s.locked(func() { s.reportsNone = true })
				s.wantBases(c, "prefix")
				s.await("requests_in_flight 0\n")
				s.locked(func() { s.reportsNone = false })
				return nil
			},
		} {
			id++
			c := &chat{id: id, tokens: 1000}
			s.wantBases(c, "cache", "prefix")
			if !c.ask(s.frontEnd, change(c, int(c.worker[1]-'0'))...) || c.basis != "cache" || c.predicted != c.cached {
				s.Errorf("%s: %+v", name, c)
			}
		}
	})
}

func TestEveryTurnIsExactWithoutMemoryOrOlderStates(t *testing.T) {
	for memory, latestOnly := range map[int]bool{0: false, 1 << 20: true} {
		runChats(t, func(s *chatSite) {
			s.latestOnly = latestOnly
			s.start(1, func(c *routing.Config) { c.ConversationMemory = memory })
			s.wantBases(&chat{tokens: 1000}, "cache", "cache", "cache")
		})
	}
}

func TestConversationsKeepTheirCacheWithoutTokensOrIndex(t *testing.T) {
	for basis, tokens := range map[string]int{"prefix": 100_000, "tokenizer_failed": 5000, "index_failed": 5000} {
		runChats(t, func(s *chatSite) {
			s.start(1, func(c *routing.Config) {
				if basis == "tokenizer_failed" {
					c.ConversationMemory = 0
				}
			})
			if basis != "tokenizer_failed" {
				s.teach("")
			}
			var chats []*chat
			for i := range 8 {
				chats = append(chats, &chat{id: i, tokens: tokens})
				s.wantBases(chats[i], "cache")
			}
			s.renderWith(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusGatewayTimeout) })
			if basis == "index_failed" {
				s.index.Fail("/query_by_hash", http.StatusServiceUnavailable)
			}
			var burst sync.WaitGroup
			for _, c := range chats {
				burst.Go(func() { s.wantBases(c, basis) })
			}
			burst.Wait()
		})
	}
}

// Each turn goes through another replica than the last.
func TestChatsStayIfTheyOpenWithAnImageOrEventsNameNoAdapter(t *testing.T) {
	for _, kind := range []string{"image hashes", "image", "adapter"} {
		runChats(t, func(s *chatSite) {
			s.imageHashes = kind == "image hashes"
			model := ""
			used := map[string]bool{}
			for _, e := range s.engines {
				if kind == "adapter" {
					model = "m:a"
					e.Reply(routing.ModelsPath, `{"data":[{"id":"m","owned_by":"sglang"},{"id":"a","parent":"m"}]}`)
				}
			}
			var replicas [2]frontEnd
			for i := range replicas {
				s.start(1)
				replicas[i] = s.frontEnd
			}
			for i := range 12 {
				c := &chat{id: i, tokens: 200, model: model, image: model == ""}
				var session []string
				if i%2 == 1 {
					session = []string{"X-Session-Id", fmt.Sprint("s", i)}
				}
				for turn := range 4 {
					if !c.ask(replicas[turn%2], session...) || (c.predicted > 0) != (s.imageHashes && turn > 0) || kind == "image" && c.basis != "prefix" {
						s.Errorf("%s: %+v", kind, c)
					}
				}
				used[c.worker] = true
			}
			if len(used) < 3 {
				s.Errorf("%s: only %v were used", kind, used)
			}
		})
	}
}

func TestUnscoredImagesSpreadOverContextLengths(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.renderWith(http.NotFound)
		for i, e := range s.engines {
			e.Reply(routing.ModelsPath, fmt.Sprintf(`{"data":[{"id":"m","max_model_len":%d}]}`, 2048+i))
		}
		s.start(1)
		for path, body := range map[string]string{
			request.MessagesPath:  `{"messages":[{"role":"user","content":[{"type":"image","source":{"data":"%020000d"}}]}]}`,
			request.ResponsesPath: `{"input":[{"role":"user","content":[{"type":"input_image","image_url":"%020000d"}]}]}`,
		} {
			for i := range 20 {
				s.post(path, fmt.Sprintf(body, i))
			}
			if n := s.engines[3].Count(path); n > 10 || s.count(path) != 20 {
				s.Errorf("%s: the longest context got %d of %d", path, n, s.count(path))
			}
		}
	})
}
