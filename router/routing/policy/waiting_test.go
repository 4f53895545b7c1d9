package policy

import (
	"testing"
	"time"
)

// Rank 0 holds a conversation's 4,096 tokens and prefills 20,000 of another request. Rank 1 is idle.
// In a busy fleet, moving must also pay for the capacity that it uses.
func TestTurnLeavesItsCacheIfThatShortensItsWait(t *testing.T) {
	long := initialToken * prefillWork(0, 20_000) * float64(time.Second)
	for _, c := range []struct {
		batch, done float64
		want        int
	}{{0, 0, 1}, {0, 0.5, 1}, {0, 0.75, 1}, {4, 0, 1}, {4, 0.5, 0}} {
		var loads [2]Load
		l := LoadBalancer{batch: c.batch}
		l.Book(0, &Prompt{Tokens: 20_000, Streamed: true}, []Candidate{{Load: &loads[0]}})
		got := l.Book(time.Duration(c.done*long), &Prompt{Tokens: 4200, Streamed: true}, []Candidate{{Load: &loads[0], Cached: 4096}, {Load: &loads[1]}})
		if got.Index != c.want {
			t.Errorf("%+v: got rank %d", c, got.Index)
		}
	}
}

// The same ranks are slower than a new router assumes, and have served only the conversation's first turn.
func TestTurnLeavesAPrefillOfUnknownSpeed(t *testing.T) {
	for _, streamed := range []bool{true, false} {
		for _, slower := range []float64{1, 2, 4, 10, 100} {
			for _, done := range []float64{0, 0.1, 0.25, 0.5, 0.7} {
				prefill := func(tokens int, share float64) time.Duration {
					return time.Duration(share * slower * initialToken * prefillWork(0, tokens) * float64(time.Second))
				}
				var loads [2]Load
				var l LoadBalancer
				holder := []Candidate{{Load: &loads[0]}}
				now := prefill(4096, 1)
				first := l.Book(0, &Prompt{Tokens: 4096, Streamed: streamed}, holder)
				l.FirstToken(now, &first)
				l.Complete(now, first, 1)
				l.Book(now, &Prompt{Tokens: 20_000, Streamed: streamed}, holder)
				if nextTurn(&l, now+prefill(20_000, done), &loads) != 1 {
					t.Errorf("streamed %v, %v times slower, %v done: the turn waits", streamed, slower, done)
				}
			}
		}
	}
}

func TestTurnStaysOnceThePrefillIsOver(t *testing.T) {
	for name, c := range map[string]struct {
		streamed bool
		fleet    speed
		booked   float64
	}{
		"by its first token":                           {streamed: true},
		"by the learned speed":                         {fleet: speed{prefill: estimate{evidence: 8}}},
		"by the assumed speed, if none can be learned": {booked: outputMemory},
	} {
		var loads [2]Load
		l := LoadBalancer{fleet: c.fleet, charged: average{samples: c.booked}}
		long := l.Book(0, &Prompt{Tokens: 20_000, Streamed: c.streamed}, []Candidate{{Load: &loads[0]}})
		l.FirstToken(time.Second, &long)
		if nextTurn(&l, 2*time.Second, &loads) != 0 {
			t.Errorf("%s: the turn left its cache", name)
		}
		l.Finish(2*time.Second, long)
		if loads[0].unstreamed != 0 {
			t.Errorf("%s: %v tokens remain booked", name, loads[0].unstreamed)
		}
	}
}

// nextTurn returns the rank for a turn whose first 4,096 tokens are cached on rank 0.
func nextTurn(l *LoadBalancer, now time.Duration, loads *[2]Load) int {
	return l.Book(now, &Prompt{Tokens: 4200, Streamed: true}, []Candidate{{Load: &loads[0], Cached: 4096}, {Load: &loads[1]}}).Index
}
