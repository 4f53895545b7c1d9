package routing_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// withTemplate renders a chat as reasoning models on vLLM do. System messages move to the front, and
// reasoning before the last user message is dropped, unless an option keeps it. A user message with
// the word "quoted" does not count as one, which the router cannot see.
func withTemplate(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body := gjson.ParseBytes(checked(io.ReadAll(r.Body)))
		var system, rest []string
		keep := body.Get("chat_template_kwargs.keep").Bool()
		dropped := false
		for _, m := range slices.Backward(body.Get("messages").Array()) {
			role := m.Get("role").Str
			text := m.Get("content").Str
			if role == "system" {
				system = append(system, text)
				continue
			}
			if keep || !dropped {
				text = m.Get("reasoning").Str + text
			}
			rest = append(rest, text)
			dropped = dropped || role == "user" && !strings.Contains(text, "quoted")
		}
		rest = append(rest, system...)
		slices.Reverse(rest)
		r.Body = io.NopCloser(bytes.NewReader([]byte(strings.Join(rest, " "))))
		h(w, r)
	}
}

func runAgents(t *testing.T, run func(*chatSite)) {
	runChats(t, func(s *chatSite) {
		s.renderWith(withTemplate(s.render))
		for i, e := range s.engines {
			e.Handle(request.ChatPath, withTemplate(func(w http.ResponseWriter, r *http.Request) {
				s.generate(i)(usageHider{w}, r)
			}))
		}
		s.start(1)
		run(s)
	})
}

// usageHider renames the cached tokens, so that only the test reads them.
type usageHider struct{ http.ResponseWriter }

func (w usageHider) Write(b []byte) (int, error) {
	return w.ResponseWriter.Write(bytes.ReplaceAll(b, []byte("cache_read_input_tokens"), []byte("hit")))
}

// agent is a conversation with tool calls and reasoning.
type agent struct {
	site        *chatSite
	key, fields string
	messages    []string
	high        int // turns that were predicted above their hit
}

var agentWords atomic.Int64

func words(n int) string { return strings.Repeat(fmt.Sprintf("w%06d ", agentWords.Add(1)), n) }

func (s *chatSite) newAgent(key, fields string) *agent {
	a := &agent{site: s, key: key, fields: fields}
	a.ask(`{"role":"user","content":"` + words(1000) + `"}`)
	return a
}

func (a *agent) ask(messages ...string) (basis string) {
	a.messages = append(a.messages, messages...)
	res, text := a.site.post(request.ChatPath, `{"model":"m",`+a.fields+`"messages":[`+strings.Join(a.messages, ",")+`]}`, "Authorization", "Bearer "+a.key)
	if gjson.Parse(res.Header.Get(predictedHeader)).Int() > gjson.Get(text, "usage.hit").Int() {
		a.high++
	}
	return res.Header.Get(basisHeader)
}

func (a *agent) tool(more ...string) string {
	return a.ask(append([]string{`{"role":"assistant","reasoning":"` + words(20) + `","tool_calls":[{"id":"1"}]}`, `{"role":"tool","content":"` + words(60) + `"}`}, more...)...)
}

func (a *agent) plainTool() string {
	return a.ask(`{"role":"assistant","tool_calls":[{"id":"1"}]}`, `{"role":"tool","content":"`+words(25)+`"}`)
}

func (a *agent) user(text string) string {
	return a.ask(`{"role":"assistant","content":"w0"}`, `{"role":"user","content":"`+text+` `+words(20)+`"}`)
}

// task plays eight tool calls and a user message, and returns how many of each were tokenized first.
func (a *agent) task(text string) (tools, users int) {
	for range 8 {
		tools += strings.Count(a.tool(), "cache")
	}
	return tools, strings.Count(a.user(text), "cache")
}

func TestOnlyTurnsThatRewriteHistoryAreTokenizedFirst(t *testing.T) {
	runAgents(t, func(s *chatSite) {
		plain := s.newAgent("k", "")
		keeping := s.newAgent("k", `"chat_template_kwargs":{"keep":true},`)
		var tools, users, keptUsers int
		for range 6 {
			n, m := keeping.task("")
			tools += n
			keptUsers += m
			n, m = plain.task("")
			tools += n
			users += m
		}
		// Each agent has two kinds of tool turn, and up to four of user turn.
		if plain.high+keeping.high > 0 || tools > 8 || users < 4 || keptUsers > 4 {
			s.Errorf("%d and %d predictions were too high; tokenized first: %d tool turns, %d rewriting and %d appending user turns", plain.high, keeping.high, tools, users, keptUsers)
		}
	})
}

func TestMovedSystemMessagesArePredictedExactlyAndReported(t *testing.T) {
	runAgents(t, func(s *chatSite) {
		s.Parallel() // it waits for a report
		var problems atomic.Value
		problems.Store("")
		s.index.Handle("/routing/report", func(_ http.ResponseWriter, r *http.Request) {
			var report api.RouterReport
			_ = json.NewDecoder(r.Body).Decode(&report) // the problem would be missing
			problems.Store(fmt.Sprint(api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}, Routing: &api.RoutingSummary{Routers: []api.Router{{Clients: report.Clients}}}}, nil, nil)))
		})
		a := s.newAgent("k", "")
		for range 6 {
			if basis := a.tool(`{"role":"system","content":"` + words(20) + `"}`); basis != "cache" || a.high > 0 {
				s.Fatalf("basis %s, %d too high", basis, a.high)
			}
		}
		routingtest.Await(s.T, "rewrites earlier turns for m at a later system message", func() string { return problems.Load().(string) })
	})
}

func TestOneClientTeachesNothingAboutAnother(t *testing.T) {
	runAgents(t, func(s *chatSite) {
		odd := s.newAgent("odd", "")
		usual := s.newAgent("usual", "")
		last := 0
		for range 6 {
			_, last = odd.task("quoted")
			usual.task("")
		}
		if odd.high+usual.high > 0 || last > 0 && odd.user("quoted")+odd.user("quoted") == "cachecache" {
			s.Errorf("%d and %d predictions were too high, or appending turns are tokenized first", odd.high, usual.high)
		}
	})
}

// The conversation hardly grows, so no refresh is due.
func TestSampleFindsATemplateThatBeganToRewrite(t *testing.T) {
	runAgents(t, func(s *chatSite) {
		a := s.newAgent("k", "")
		a.ask(`{"role":"assistant","content":"w0"}`, `{"role":"user","content":"`+words(20_000)+`"}`)
		var date atomic.Int64
		s.renderWith(withTemplate(func(w http.ResponseWriter, r *http.Request) {
			r.Body = io.NopCloser(io.MultiReader(strings.NewReader(fmt.Sprint("w", date.Add(1), " ")), r.Body))
			s.render(w, r)
		}))
		turns := 1
		for ; a.user("") == "prefix" && turns < 200; turns++ {
		}
		if turns < 32 || turns == 200 {
			s.Errorf("turn %d was the first to be tokenized", turns)
		}
	})
}

// Four keys have separate memories and turn checks, as four replicas do.
func TestPlainToolTurnsWaitOnlyAtAReplicaThatIsNewToThem(t *testing.T) {
	runAgents(t, func(s *chatSite) {
		a := s.newAgent("0", "")
		waited := 0
		for turn := 1; turn < 12; turn++ {
			a.key = fmt.Sprint(turn % 4)
			waited += strings.Count(a.plainTool(), "cache")
		}
		if waited != 3 || a.high > 0 {
			s.Errorf("%d turns were tokenized first, want 3; %d predictions were too high", waited, a.high)
		}
	})
}
