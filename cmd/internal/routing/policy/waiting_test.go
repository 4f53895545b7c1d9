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
		l := Ledger{batch: c.batch}
		l.Book(0, &Prompt{Tokens: 20_000, Streamed: true}, []Candidate{{Load: &loads[0]}})
		got := l.Book(time.Duration(c.done*long), &Prompt{Tokens: 4200, Streamed: true}, []Candidate{{Load: &loads[0], Cached: 4096}, {Load: &loads[1]}})
		if got.Index != c.want {
			t.Errorf("%+v: got rank %d", c, got.Index)
		}
	}
}
