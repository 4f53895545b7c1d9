package routing_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// upgrade is the engines e0 and e1 of model blue, and e2 and e3 of green. All also serve the name prod.
type upgrade struct {
	*scenario
	workers []api.Worker
}

func startUpgrade(s *scenario, contexts [2]int, options ...func(*routing.Config)) *upgrade {
	u := &upgrade{scenario: s}
	for len(s.engines) < 4 {
		s.engines = append(s.engines, routingtest.NewEngine(s.T))
	}
	for i, e := range s.engines {
		w := routingtest.Worker(fmt.Sprint("e", i), "default", e.URL)
		w.Model = []string{"blue", "green"}[i/2]
		w.BlockSize = s.blockSize
		e.Reply(routing.ModelsPath, fmt.Sprintf(`{"data":[{"id":%q,"max_model_len":%d},{"id":"prod"}]}`, w.Model, contexts[i/2]))
		u.workers = append(u.workers, w)
	}
	s.index.List(u.workers...)
	cfg := routingtest.Config(s.index)
	for _, option := range options {
		option(&cfg)
	}
	s.frontEnd = s.launch(s.T, cfg)
	s.await("ranks 4\n")
	s.await("engines_without_models 0\n")
	return u
}

// reached returns the workers of 16 new prompts of some length.
func (u *upgrade) reached(name string, tokens int) string {
	used := map[string]bool{}
	for i := range 16 {
		res := u.complete(strings.Replace(tokenPrompt(i+100*u.count(request.CompletionsPath), tokens), `"m"`, `"`+name+`"`, 1))
		used[res.Header.Get(workerHeader)] = true
	}
	return strings.ReplaceAll(fmt.Sprint(used), ":true", "")
}

func TestNameReachesTheEnginesOfAllItsModels(t *testing.T) {
	runScenario(t, func(s *scenario) {
		u := startUpgrade(s, [2]int{1000, 2000})
		want := func(name string, tokens int, workers string) {
			s.Helper()
			if got := u.reached(name, tokens); got != "map["+workers+"]" {
				s.Fatalf("%d tokens for %s reach %s, want %s", tokens, name, got, workers)
			}
		}
		want("prod", 200, "e0 e1 e2 e3")
		want("blue", 200, "e0 e1")
		want("prod", 1500, "e2 e3")
		want("prod", 2500, "e2 e3")

		u.workers[0].Draining = true
		u.workers[1].Draining = true
		s.index.List(u.workers...)
		s.await(`rank_out{rank="0",reason="draining",worker="e1"}`)
		want("prod", 200, "e2 e3")
		s.index.List(u.workers[2:]...)
		s.await("ranks 2\n")
		want("prod", 200, "e2 e3")
	})
}

// The models have different tokenizers, and the index knows the prompt only in green's tokens.
func TestEachEngineIsScoredUnderItsOwnModel(t *testing.T) {
	runScenario(t, func(s *scenario) {
		startUpgrade(s, [2]int{9000, 9000})
		for i, e := range s.engines {
			e.Reply("/tokenize", fmt.Sprintf(`{"tokens":[%d%s]}`, i/2, strings.Repeat(",5", 1000*(1+i/2))))
		}
		s.index.Handle("/query", func(w http.ResponseWriter, r *http.Request) {
			q := gjson.ParseBytes(checked(io.ReadAll(r.Body)))
			scores := map[string]api.Score{}
			if q.Get("model_name").Str == "green" && q.Get("token_ids.0").Int() == 1 {
				scores["e3"] = api.Score{GPU: 1900, CPU: 1900, Disk: 1900, DP: map[string]uint64{"0": 1900}}
			}
			_ = json.NewEncoder(w).Encode(api.Scores{Instances: scores})
		})
		res := s.complete(`{"model":"prod","prompt":"text"}`)
		if res.Header.Get(workerHeader) != "e3" || res.Header.Get(predictedHeader) != "1900" {
			s.Errorf("%v", res.Header)
		}
		if best, prompt := s.counter("best_cached_tokens"), s.counter("prompt_tokens"); best != 1900 || prompt != 2001 {
			s.Errorf("the best hit is %v of %v tokens", best, prompt)
		}

		for _, e := range s.engines[:2] {
			e.Fail("/tokenize", http.StatusInternalServerError)
		}
		if res := s.complete(`{"model":"prod","prompt":"text"}`); res.Header.Get(workerHeader) != "e3" || res.Header.Get(basisHeader) != "cache" {
			s.Errorf("without blue's tokenizer: %v", res.Header)
		}
	})
}

func TestConversationsUnderASharedNameStayAndWaitForNoTokenizer(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.models = []string{"blue", "blue", "green", "green"}
		startUpgrade(s.scenario, [2]int{9000, 9000})
		used := map[string]bool{}
		for id := range 12 {
			c := &chat{id: id, tokens: 999, model: "prod"}
			for turn := range 3 {
				if stayed := c.ask(s.frontEnd); !stayed || turn > 0 && c.predicted < 900 || turn == 2 && c.basis != "prefix" {
					s.Errorf("stayed %v: %+v", stayed, c)
				}
			}
			used[c.worker] = true
		}
		if blue, green := used["e0"] || used["e1"], used["e2"] || used["e3"]; !blue || !green {
			s.Errorf("only %v were used", used)
		}
	})
}

// The index still has blue's blocks, so a conversation's remembered prefix keeps pointing there.
func TestConversationThatMovesToAnotherModelStaysThere(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.models = []string{"blue", "blue", "green", "green"}
		startUpgrade(s.scenario, [2]int{9000, 9000}, func(c *routing.Config) { c.ProbeInterval = 20 * time.Millisecond })
		var chats []*chat
		for id := range 8 {
			c := &chat{id: id, tokens: 999, model: "prod"}
			for range 3 {
				c.ask(s.frontEnd)
			}
			chats = append(chats, c)
		}
		for i, e := range s.engines[:2] {
			e.Fail("/health", http.StatusServiceUnavailable)
			s.await(fmt.Sprintf(`rank_out{rank="0",reason="probe",worker="e%d"}`, i))
		}
		for _, c := range chats {
			c.ask(s.frontEnd)
			for range 3 {
				if stayed := c.ask(s.frontEnd); !stayed || c.predicted < 900 {
					s.Errorf("stayed %v: %+v", stayed, c)
				}
			}
		}
	})
}
