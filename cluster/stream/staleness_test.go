package stream

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// runCondition runs a test in which slots report their condition. after waits, and then checks the condition of w1.
func runCondition(t *testing.T, deadAfter time.Duration, test func(w *world, after func(time.Duration, catalog.Condition))) {
	run(t, []option{func(c *Config, _ *Deps) { c.DeadAfter = deadAfter }}, func(w *world) {
		test(w, func(d time.Duration, want catalog.Condition) {
			w.t.Helper()
			w.wait(d)
			w.mu.Lock()
			defer w.mu.Unlock()
			worker, _ := w.catalog.View().Worker("w1")
			equal(w.t, "standing", worker.Ranks[0].Condition, want)
		})
	})
}

func TestStandingFollowsTheStream(t *testing.T) {
	const soon = 50 * time.Millisecond
	runCondition(t, 0, func(w *world, after func(time.Duration, catalog.Condition)) {
		e := w.engine("e1", true)
		e.record(batch(store("", "ab")))
		e.record(batch(store("", "xy")))
		e.stopAfter = 1
		w.register("w1", e)
		after(soon, catalog.Replaying)
		e.stopAfter = 0
		after(4*time.Second, catalog.Current)

		e.hang = true
		e.record(batch(remove("xy")))
		e.publish(batch(store("ab", "c")))
		after(500*time.Millisecond, catalog.Gap)
		e.hang = false
		after(4*time.Second, catalog.Current)
		w.want("abc", 3, "xy", 1)

		e.disconnect()
		after(500*time.Millisecond, catalog.Disconnected)
		after(29*time.Second, catalog.Disconnected)
		after(2*time.Second, catalog.Dead)
		e.hang = true
		e.connect()
		after(time.Second, catalog.Dead)
		e.hang = false
		after(4*time.Second, catalog.Current)
		w.want("abc", 3)
		equal(t, "new incarnations", w.renewals, 0)

		if err := w.m.Pause(w.t.Context(), "w1", 0); err != nil {
			t.Fatal(err)
		}
		after(soon, catalog.Paused)
		after(time.Minute, catalog.Paused)
	})
}

func TestWorkerNeverDiesWithoutTimeout(t *testing.T) {
	runCondition(t, -1, func(w *world, after func(time.Duration, catalog.Condition)) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "ab")))
		after(time.Second, catalog.Current)
		e.disconnect()
		after(10*time.Minute, catalog.Disconnected)
		e.connect()
		after(time.Second, catalog.Current)
		w.want("ab", 0)
	})
}

func TestStreamThatCannotWorkNamesTheCause(t *testing.T) {
	publish := func(ev encode.Event) func(*mockEngine) {
		return func(e *mockEngine) { e.publish(batch(ev)) }
	}
	otherGroup := store("", "a")
	otherGroup.Group = 3
	for want, fault := range map[string]func(*mockEngine){
		"":                       publish(store("", "a")),
		"does not answer":        func(e *mockEngine) { e.hang = true; e.disconnect(); e.connect() },
		"sends topic":            func(e *mockEngine) { e.disconnect(); e.topic = "other"; e.record(batch()); e.connect() },
		"unknown storage medium": publish(on("TAPE", store("", "a"))),
		"cache groups":           publish(otherGroup),
		`type "Mooncake"`:        publish(encode.Event{Kind: event.Stored, Medium: "cpu", Group: -1, Hashes: []uint64{1}}),
		"no block hash":          publish(encode.Event{Kind: event.Stored, Medium: "cpu", Group: -1}),
		"not KV event batches":   func(e *mockEngine) { e.sendRaw([]byte("kv")) },
	} {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			e.topic = "kv"
			r := catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, Topic: e.topic}
			if want == "no block hash" {
				r.EngineType = "Mooncake"
			}
			w.registerAs(r)
			fault(e)
			w.wait(4 * time.Second)
			got := w.source("w1").Ranks[0].Warnings
			if slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, want) }) != (want != "") {
				t.Errorf("warnings %q, want %q", got, want)
			}
		})
	}
}
