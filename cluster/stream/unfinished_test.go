package stream

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/ingest"

	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// Every replay stops before the removal of "ab", without an end marker.
func TestUnfinishedReplayIsALoss(t *testing.T) {
	for _, c := range []struct {
		name  string
		begin func(w *world, e *mockEngine)
		mark  catalog.Condition
	}{
		{"join", func(w *world, e *mockEngine) {
			e.record(batch(store("", "ab")))
			e.record(batch(remove("ab", "a")))
			e.stopAfter = 1
			w.register("w1", e)
		}, catalog.Replaying},
		{"reconnection", func(w *world, e *mockEngine) {
			w.register("w1", e)
			e.publish(batch(store("", "ab")))
			w.settle()
			e.disconnect()
			e.record(batch(remove("ab", "a")))
			e.stopAfter = 1
			e.connect()
		}, catalog.Gap},
		{"probe", func(w *world, e *mockEngine) {
			w.register("w1", e)
			e.publish(batch(store("", "ab")))
			e.record(batch(store("", "xy")))
			e.record(batch(remove("ab", "a")))
			e.stopAfter = 2
			for i := 0; i < 100 && w.score("xy") == 0; i++ {
				w.wait(100 * time.Millisecond)
			}
			e.stopAfter = 1
		}, catalog.Gap},
	} {
		t.Run(c.name, func(t *testing.T) {
			runCondition(t, 0, func(w *world, after func(time.Duration, catalog.Condition)) {
				c.begin(w, w.engine("e1", true))
				after(8*time.Second, c.mark)
				after(17*time.Second, catalog.Current)
				w.want("ab", 0)
				n := w.source("w1").Counters
				equal(w.t, "losses", n.Losses, 1)
				equal(w.t, "replays that ended early", n.ReplayFailed[ingest.FailureEndedEarly], 1)
			})
		})
	}
}

// A batch above the limit clears the worker once. The batches after it are recovered.
func TestReplayRespectsMaxMessage(t *testing.T) {
	var net *transporttest.Network
	run(t, []option{func(c *Config, d *Deps) {
		net = transporttest.NewNetwork(transporttest.NetworkConfig{})
		c.MaxMessage, d.Network = 1000, net
	}}, func(w *world) {
		e, long := w.fakeEngine(net), strings.Repeat("z", 200)
		e.publish(batch(store("", "ab")))
		e.publish(batch(store("", long)))
		e.publish(batch(store("", "xy")))
		w.registerFakeEngine()
		for i := range 10 {
			w.wait(time.Minute)
			e.publish(batch(store("", letters(26)[10+i:11+i])))
		}
		w.settle()
		w.want("ab", 0, long, 0, "xy", 2, "k", 1, "t", 1)
		equal(t, "losses", w.source("w1").Counters.Losses, 1)
	})
}
