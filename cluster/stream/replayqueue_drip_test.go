package stream

import (
	"fmt"
	"testing"
	"time"
)

// Some engines respond to their initial replay endlessly, with one batch every half second. They must not delay
// other replays by more than maxTurn.
func TestSlowRepliesEndTheirTurn(t *testing.T) {
	run(t, nil, func(w *world) {
		for i := range 8 {
			e := w.engine(fmt.Sprint("e", i), true)
			for j := range 240 {
				e.record(batch())
				e.drip = append(e.drip, uint64(j))
			}
			w.register(fmt.Sprint("w", i), e)
		}
		w.settle()
		good := w.engine("good", true)
		good.record(batch(store("", "abc")))
		w.register("good", good)
		good.publish(batch(store("abc", "d")))
		w.wait(40 * time.Second)
		if got := w.score("abcd", "good"); got != 4 {
			t.Errorf("score %d, want 4: it still waits for its turn (asked %v, %v)", got, good.requests, w.source("good").State)
		}
	})
}
