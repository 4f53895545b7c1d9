package routing

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestCoreLearnsWhichEngineIsSlow(t *testing.T) {
	const usage = `{"choices":[{"finish_reason":"length"}],"usage":{"completion_tokens":100}}`
	for name, c := range map[string]struct {
		stream  bool
		last    string
		outcome Ending
		learns  bool
	}{
		"JSON":                       {false, usage, Completed, true},
		"a stream":                   {true, eventStream(usage, "[DONE]"), Completed, true},
		"a client that leaves early": {true, eventStream(usage), Canceled, true},
		"JSON without usage":         {false, "{}", Completed, false},
		"a canceled stream":          {true, eventStream(tokenEvent), Canceled, false},
	} {
		simulate(t, 0, func(s *simulation) { s.addEngine(1); s.addEngine(1) }, func(s *simulation) {
			served := map[string]int{}
			for i := range uint32(60) {
				route, _ := s.route(simRequest{session: i, tokens: 500, stream: c.stream})
				a := route.Next()
				served[a.URL().Host]++
				a.Responded(http.StatusOK)
				if time.Sleep(40 * time.Millisecond); c.stream {
					a.Observe([]byte(eventStream(tokenEvent)))
				}
				time.Sleep(map[string]time.Duration{"e0": time.Second, "e1": 4 * time.Second}[a.URL().Host])
				a.Observe([]byte(c.last))
				a.End(c.outcome, nil)
			}
			if n := served["e1"]; c.learns && n > 10 || !c.learns && n < 25 {
				t.Errorf("%s: the slow engine served %d of 60 requests", name, n)
			}
		})
	}
}

const tokenEvent = `{"choices":[{"delta":{"content":"a"}}]}`

func eventStream(data ...string) string { return "data: " + strings.Join(data, "\n\ndata: ") + "\n\n" }
