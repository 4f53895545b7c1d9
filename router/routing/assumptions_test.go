package routing_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// ownWords returns n tokens of a chatSite.
func ownWords(id, n int) string { return strings.Repeat(fmt.Sprintf("w%d ", id+1), n) }

// chatBody returns a chat whose messages alternate between the user and the model.
func chatBody(system string, messages ...string) string {
	body := fmt.Sprintf(`{"model":"m","messages":[{"role":"system","content":%q}`, system)
	for i, text := range messages {
		body += fmt.Sprintf(`,{"role":%q,"content":%q}`, []string{"user", "assistant"}[i%2], text)
	}
	return body + "]}"
}

// chatWorker sends a chat and returns its worker.
func (s *chatSite) chatWorker(body string, header ...string) string {
	s.Helper()
	res, text := s.post(request.ChatPath, body, header...)
	if res.StatusCode != http.StatusOK {
		s.Fatal(text)
	}
	return res.Header.Get(workerHeader)
}

// evictAll empties the caches that the index sees, and waits for the router's credits to end.
func (s *chatSite) evictAll() {
	s.locked(func() {
		for _, cache := range s.caches {
			clear(cache)
		}
	})
	time.Sleep(creditPause)
}

func TestSubagentsWithOneSessionIDSpread(t *testing.T) {
	runChats(t, func(s *chatSite) {
		s.start(1)
		served := map[string]int{}
		for task := range 24 {
			worker := s.chatWorker(chatBody("", ownWords(task, 4096)), "X-Session-Id", "s")
			served[worker]++
			if served[worker] > 9 {
				s.Fatalf("after %d tasks: %v", task+1, served)
			}
		}
	})
}

func TestEvictedChatGoesToTheHolderOfItsDocument(t *testing.T) {
	t.Parallel()
	runChats(t, func(s *chatSite) {
		s.start(1)
		// The second has as much history as document, and the third an image that hides its history from the index.
		tasks := []string{ownWords(100, 300), ownWords(101, 5000), "IMAGE"}
		body := func(i int, later ...string) string {
			text := chatBody(ownWords(i, 5000), append([]string{tasks[i]}, later...)...)
			return strings.Replace(text, `"IMAGE"`, `[{"type":"image_url","image_url":"img1"}]`, 1)
		}
		var homes []int
		for i := range tasks {
			homes = append(homes, int(s.chatWorker(body(i))[1]-'0'))
		}
		s.evictAll()
		for i, home := range homes {
			holder := (home + 1) % len(s.engines)
			s.hold(holder, ownWords(i, 5000))
			if got := s.chatWorker(body(i, "w0", "w1")); got != fmt.Sprint("e", holder) {
				s.Errorf("chat %d went from e%d to %s, although e%d holds its document", i, home, got, holder)
			}
		}
	})
}

// hold caches a text on an engine.
func (s *chatSite) hold(engine int, text string) {
	chain := chainOf(tokensOf(httptest.NewRequest(http.MethodPost, "/", strings.NewReader(text))))
	s.locked(func() {
		for _, hash := range chain {
			s.caches[engine][hash] = true
		}
	})
}

// No request's messages begin with those of another, so only the session ID leads to the earlier one.
func TestSessionStaysWithTheTokensThatItSharesOnASilentTier(t *testing.T) {
	t.Parallel()
	runChats(t, func(s *chatSite) {
		s.start(1)
		ask := func(session, task int) string {
			own := []int{100, 1500}[session%2]
			return s.chatWorker(chatBody(ownWords(session, 2000), ownWords(task, own)), "X-Session-Id", fmt.Sprint(session))
		}
		var homes [8]string
		for session := range homes {
			homes[session] = ask(session, 100)
		}
		s.evictAll()
		for session, home := range slices.Backward(homes[:]) {
			if got := ask(session, 101); got != home {
				s.Errorf("session %d moved from %s to %s", session, home, got)
			}
		}
	})
}

// The second turn is recognized by its messages, and the third only by its session.
func TestSessionReturnsToItsDocumentAfterAFollowUp(t *testing.T) {
	t.Parallel()
	runChats(t, func(s *chatSite) {
		s.start(1)
		ask := func(session, task int, later ...string) string {
			messages := append([]string{ownWords(session, 2000) + ownWords(task, 100)}, later...)
			return s.chatWorker(chatBody("", messages...), "X-Session-Id", fmt.Sprint(session))
		}
		var homes [8]string
		for session := range homes {
			homes[session] = ask(session, 100)
			ask(session, 100, "w0", ownWords(101, 100))
		}
		s.evictAll()
		for session, home := range slices.Backward(homes[:]) {
			if got := ask(session, 102); got != home {
				s.Errorf("session %d moved from %s to %s", session, home, got)
			}
		}
	})
}

// During a failover, responses leave out a worker. The others may still show the shared system prompt.
func TestConversationStaysWhileItsScoreIsMissing(t *testing.T) {
	const systemPrompt = `{"gpu":3008,"cpu":3008,"disk":3008,"dp":{"0":3008}}`
	const others = `{"instances":{"e1":` + systemPrompt + `,"e2":` + systemPrompt + `}`
	responses := []string{
		others + `,"partial":true}`, others + `,"stale":true}`, `{"instances":{},"partial":true}`, `no JSON`,
		others + `,"doubts":[{"reason":"events_lost","too_low":true,"instances":["e0"]}]}`,
		others + `,"doubts":[{"reason":"memory_limit","too_low":true,"all":true}]}`,
	}
	t.Parallel()
	runScenario(t, func(s *scenario) {
		for _, e := range s.engines {
			e.Reply("/v1/models", `{"data":[{"id":"m","owned_by":"vllm"}]}`)
			e.Reply(request.CompletionsPath, "{}")
		}
		s.start(1)
		const each = 3 // conversations, so that their hashes cannot all lead home
		s.credit("e0", 19984)
		for conversation := range each * len(responses) {
			s.wantWorker(s.complete(tokenPrompt(conversation, 20000)), "e0/0")
		}
		s.credit("e0", 0)
		time.Sleep(creditPause)
		for conversation := range each * len(responses) {
			response := responses[conversation/each]
			s.index.Reply("/query", response)
			if got := s.complete(tokenPrompt(conversation, 20500)).Header.Get(workerHeader); got != "e0" {
				s.Errorf("a conversation moved to %s after the response %s", got, response)
			}
		}
	})
}

func TestOnlyADoubtThatItsScoreIsTooLowKeepsAnEvictedConversation(t *testing.T) {
	t.Parallel()
	runScenario(t, func(s *scenario) {
		s.start(1)
		doubts := []string{`"too_low":true,"instances":["e2"]`, `"too_high":true,"instances":["e0","e1"]`}
		s.credit("e0", 3984)
		for i := range doubts {
			s.wantWorker(s.complete(tokenPrompt(i, 4000)), "e0/0")
		}
		time.Sleep(creditPause)
		for i, doubt := range doubts {
			s.index.Reply("/query", `{"instances":{"e1":{"gpu":2048,"cpu":2048,"disk":2048,"dp":{"0":2048}}},"doubts":[{"reason":"r",`+doubt+`}]}`)
			res := s.complete(tokenPrompt(i, 4050))
			s.wantWorker(res, "e1/0")
			if got, want := res.Header.Get("X-Kvcluster-Doubt"), []string{"", "too_high"}[i]; got != want {
				s.Errorf("%s: the response has the doubt %q", doubt, got)
			}
		}
	})
}

func TestOnlyAHitThatTheIndexLacksShowsASilentTier(t *testing.T) {
	t.Parallel()
	for scores, want := range map[string]string{
		`"gpu":0,"cpu":3984,"disk":3984`: "",
		`"gpu":0,"cpu":0,"disk":3984`:    "",
		`"gpu":0,"cpu":1024,"disk":1024`: "too_low",
	} {
		play := func(s *scenario) {
			s.start(1)
			s.credit("e0", 3984)
			for i := range 2 {
				s.wantWorker(s.complete(tokenPrompt(i, 4000)), "e0/0")
			}
			time.Sleep(creditPause)
			s.index.Reply("/query", `{"instances":{"e0":{`+scores+`,"dp":{"0":0}}}}`)
			s.engines[0].Reply(request.CompletionsPath, `{"usage":{"prompt_tokens":4050,"prompt_tokens_details":{"cached_tokens":3984}}}`)
			s.wantWorker(s.complete(tokenPrompt(0, 4050)), "e0/0")
			s.await("requests_in_flight 0\n")
			res := s.complete(tokenPrompt(1, 4050))
			s.wantWorker(res, "e0/0")
			if got := res.Header.Get("X-Kvcluster-Doubt"); got != want {
				s.Errorf("after a hit with the scores %s, the doubt is %q", scores, got)
			}
		}
		t.Run(scores, func(t *testing.T) {
			t.Parallel()
			runScenario(t, play)
		})
	}
}

func TestConversationStaysWhileItsEventStreamIsDead(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.start(1)
		s.credit("e0", 3984)
		s.wantWorker(s.complete(tokenPrompt(0, 4000)), "e0/0")
		dead := routingtest.Worker("e0", "default", s.engines[0].URL)
		dead.Listeners["0"] = api.Listener{Status: "pending", LastError: "connection refused", Registration: dead.Listeners["0"].Registration}
		s.index.List(dead, routingtest.Worker("e1", "default", s.engines[1].URL))
		s.await("ranks 2\n")
		s.index.Reply("/query", `{"instances":{},"doubts":[{"reason":"dead","too_low":true,"instances":["e0"]}]}`)
		res := s.complete(tokenPrompt(0, 4050))
		s.wantWorker(res, "e0/0")
		if got := res.Header.Get("X-Kvcluster-Basis"); got != "no_events" {
			s.Errorf("the response has the basis %q", got)
		}
	})
}

func TestStreamThatDiesAttractsNoKnownConversation(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.start(1)
		s.credit("e1", 3984)
		const conversations = 12
		for i := range conversations {
			s.wantWorker(s.complete(tokenPrompt(i, 4000)), "e1/0")
		}
		dead := routingtest.Worker("e0", "default", s.engines[0].URL)
		dead.Listeners["0"] = api.Listener{Status: "pending", LastError: "connection refused", Registration: dead.Listeners["0"].Registration}
		s.index.List(dead, routingtest.Worker("e1", "default", s.engines[1].URL))
		s.await("ranks 2\n")
		for i := range conversations {
			s.wantWorker(s.complete(tokenPrompt(i, 4050)), "e1/0")
		}
	})
}
