package routing

import (
	"net/http"
	"strings"
	"sync"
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

func textEvent(tokens int) []byte {
	return []byte(eventStream(`{"choices":[{"delta":{"content":"` + strings.Repeat("word", tokens) + `"}}]}`))
}

// Streams have 120 tokens and no usage. Engine e0 sends one token in each event.
func TestEventsDoNotCountAsTokens(t *testing.T) {
	for name, c := range map[string]struct {
		perEvent    int
		speed       float64
		least, most int
	}{
		"speculation":                {4, 2.7, 70, 100},
		"a fast engine that buffers": {120, 2.7, 70, 100},
		"a slow engine that buffers": {120, 0.37, 0, 30},
	} {
		simulate(t, 2, nil, func(s *simulation) {
			var clients sync.WaitGroup
			n := 0
			for i := range uint32(100) {
				route, _ := s.route(simRequest{session: i, tokens: 200, stream: true})
				a := route.Next()
				perEvent := 1
				speed := 1.0
				if a.URL().Host == "e1" {
					n++
					perEvent = c.perEvent
					speed = c.speed
				}
				clients.Go(func() {
					a.Responded(http.StatusOK)
					for range 120 / perEvent {
						time.Sleep(time.Duration(float64(perEvent) * 20e6 / speed))
						a.Observe(textEvent(perEvent))
					}
					a.End(Completed, nil)
				})
				time.Sleep(time.Second)
			}
			clients.Wait()
			t.Logf("%s: %d of 100 requests", name, n)
			if n < c.least || n > c.most {
				t.Errorf("want %d to %d", c.least, c.most)
			}
		})
	}
}

// One engine holds twelve conversations and has four slots. No stream ends.
func TestOverdueFirstTokensCountAtOnce(t *testing.T) {
	for _, tokens := range []int{2000, 8000, 24000} {
		simulate(t, 4, nil, func(s *simulation) {
			running := map[string]int{}
			for i := range uint32(12) {
				s.locked(func() { s.engines[0].ranks[0].cached[i] = uint64(tokens - 50) })
				route, _ := s.route(simRequest{session: i, tokens: tokens, stream: true})
				a := route.Next()
				running[a.URL().Host]++
				a.Responded(http.StatusOK)
				time.Sleep(30 * time.Millisecond)
				if running[a.URL().Host] <= 4 {
					a.Observe(textEvent(1))
				}
				time.Sleep(970 * time.Millisecond)
			}
			t.Logf("%d tokens: %v", tokens, running)
			if waiting := running["e0"] - 4; waiting < 0 || waiting > 3 {
				t.Errorf("%d streams wait", waiting)
			}
		})
	}
}
