package stream

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// When a node starts with many engines, only a few full replays run at a time. The waiting ones do not time out,
// and a replay from a cursor does not wait.
func TestFullReplaysAreLimited(t *testing.T) {
	run(t, nil, func(w *world) {
		known := w.engine("known", true)
		w.register("known", known)
		grow(known, 0, 3)
		w.settle()

		const engines = 40
		all := make([]*mockEngine, engines)
		requested := func() (n int) {
			for _, e := range all {
				if len(e.requests) > 0 {
					n++
				}
			}
			return n
		}
		for i := range all {
			all[i] = w.engine(fmt.Sprint("e", i), true)
			all[i].noMarker, all[i].unread = true, true // a long response; once it is read, a second request gets the end marker
			all[i].record(batch(store("", fmt.Sprintf("%c", 'A'+i))))
			w.register(fmt.Sprint("w", i), all[i])
		}
		w.settle()
		if n := requested(); n < minTurns || n > 2*turnBytes/initialResponseSize {
			t.Errorf("%d engines were asked at once, want about %d", n, turnBytes/initialResponseSize)
		}

		before := len(known.requests)
		known.disconnect()
		known.record(batch(store("abc", "d")))
		known.connect()
		w.settle()
		if len(known.requests) == before {
			t.Error("a replay from a cursor waited for others")
		}
		equal(t, "score of known", w.score("abcd", "known"), 4)

		for _, e := range all {
			e.unread, e.noMarker = false, false
		}
		w.wait(time.Minute)
		equal(t, "engines asked", requested(), engines)
		for i := range all {
			equal(t, fmt.Sprintf("score of engine %d", i), w.score(fmt.Sprintf("%c", 'A'+i), fmt.Sprint("w", i)), 1)
			for why, n := range w.source(fmt.Sprint("w", i)).Counters.ReplayFailed {
				if n != 0 {
					t.Errorf("engine %d: %d replays failed: %v", i, n, ingest.ReplayFailure(why))
				}
			}
		}
	})
}

// Engines that do not respond do not use up the turns of those that do.
func TestSilentEnginesHaveNoTurn(t *testing.T) {
	for name, c := range map[string]struct {
		engines int
		silence func(*mockEngine)
		within  time.Duration
	}{
		"unreachable": {200, func(e *mockEngine) { e.unreachable = true }, 100 * time.Millisecond},
		"hang":        {20, func(e *mockEngine) { e.hang = true }, 2500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				for i := range c.engines {
					e := w.engine(fmt.Sprint("e", i), true)
					c.silence(e)
					w.register(fmt.Sprint("w", i), e)
				}
				e := w.engine("good", true)
				e.record(batch(store("", "abc")))
				w.register("good", e)
				w.wait(c.within)
				equal(t, "score", w.score("abc", "good"), 3)
			})
		})
	}
}

// The limit of concurrent full replays follows the size of the largest recent response.
func TestTurnsFollowTheResponseSize(t *testing.T) {
	ts := replayQueue{node: &replayTurns{size: initialResponseSize}}
	end := func(bytes int64) {
		ts.running++
		ts.node.running++
		ts.release(&replay{turn: hasTurn, bytes: bytes})
	}
	for range 100 {
		end(1000)
	}
	equal(t, "turns after small answers", ts.limit(), maxTurns)
	end(turnBytes / 10)
	equal(t, "turns after a large one", ts.limit(), 10)
	end(1000)
	equal(t, "turns after a small one more", ts.limit(), 11)
	end(10 * turnBytes)
	equal(t, "turns after one beyond all bounds", ts.limit(), minTurns)
}

// Checks of silent endpoints need no turn. Otherwise, enough of them would occupy all turns forever.
func TestChecksDoNotDelayJoins(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.ProbeAfter, c.ProbeMax = time.Second, time.Second }}, func(w *world) {
		for i := range 100 {
			e := w.engine(fmt.Sprint("e", i), true)
			e.hang = true
			w.register(fmt.Sprint("w", i), e)
		}
		w.wait(20 * time.Second)
		e := w.engine("good", true)
		e.record(batch(store("", "abc")))
		w.register("good", e)
		equal(t, "score", w.score("abc", "good"), 3)
		for _, s := range w.m.Status() {
			if s.Worker != "good" && s.State != Active {
				t.Fatalf("%s is still %v", s.Worker, s.State)
			}
		}
	})
}
