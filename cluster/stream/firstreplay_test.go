package stream

import (
	"strings"
	"testing"
	"time"
)

func TestReplayOfAnotherTopicIsNotCredited(t *testing.T) {
	for _, topic := range []string{"kv@new", ""} {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			replace := func(topic, path string) {
				e.disconnect()
				e.topic, e.next, e.buffer = topic, 0, nil
				e.record(batch(store("", path)))
				e.connect()
				w.wait(5 * time.Second)
			}
			e.topic = "kv@old"
			e.record(batch(store("", "ab")))
			w.register("w1", e)
			w.want("ab", 2)
			replace(topic, "xy")
			w.want("ab", 0, "xy", 0)
			if got := w.source("w1").LastError; !strings.Contains(got, "sends topic") {
				w.t.Errorf("last error %q does not name the topic", got)
			}
			replace("kv@old", "cd")
			w.want("cd", 2)
		})
	}
}

func TestHeldBatchesSurviveBufferRollover(t *testing.T) {
	for _, midReplay := range []bool{false, true} {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			e.size, e.stopAfter, e.hang = 2, 1, !midReplay
			e.record(batch(store("", "x")))
			e.record(batch(remove("x")))
			w.register("w1", e)
			for i := range 6 {
				e.publish(batch(store(letters(i), letters(6)[i:i+1])))
			}
			e.stopAfter, e.hang = 0, false
			w.wait(5 * time.Second)
			w.want(letters(6), 6, "x", 0)
		})
	}
}

// The replay of a new run can end just before a buffered batch of the old run. The first live batch of the new
// run must expose that without waiting for a probe.
func TestOldRunMergedIntoReplayIsCleared(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.ProbeAfter = -1 }}, func(w *world) {
		e := w.engine("e1", true)
		e.hang = true
		w.register("w1", e)
		e.send(2, batch(store("", "old")))
		e.record(batch(store("", "x")))
		e.record(batch(store("x", "y")))
		e.hang = false
		w.wait(5 * time.Second)
		e.send(0, e.buffer[0].payload)
		w.want("old", 0)
		e.send(1, e.buffer[1].payload)
		w.settle()
		w.want("old", 0, "xy", 2)
	})
}

func TestReplayDepthIsMeasured(t *testing.T) {
	for published, want := range map[int]uint64{3: 0, 20: 5} {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			e.size = 5
			for range published {
				e.record(batch(store("", "a")))
			}
			w.register("w1", e)
			equal(t, "depth", w.source("w1").Ranks[0].ReplayDepth, want)
		})
	}
}
