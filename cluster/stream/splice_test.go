package stream

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The old engine run holds "abcd" after two batches, and the outgoing node releases the second.
var firstBatch, releasedBatch = batch(store("", "abc")), batch(store("abc", "d"))

// runSplice starts when the successor has subscribed. release commits the release.
func runSplice(t *testing.T, replay bool, test func(w *world, e *mockEngine, release func()), opts ...option) {
	runHandovers(t, func(w *world, h *handoverLog) {
		e := w.engine("e1", replay)
		w.register("w1", e)
		e.publish(firstBatch)
		e.publish(releasedBatch)
		at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
		h.commit(false, state.HandoverRelease, at)
		h.commit(true, state.HandoverOffer, state.Position{})
		test(w, e, func() { h.commit(true, state.HandoverRelease, at) })
		equal(t, "last step", h.proposed().Step, state.HandoverFinish)
	}, opts...)
}

// A successor that reads past the released sequence without that batch cannot tell a lost batch from an engine
// restart in place. Only a replay can.
func TestSkippingTheReleasedBatchNeedsProof(t *testing.T) {
	for _, lost := range []int{1, 2} {
		for _, lagging := range []bool{false, true} {
			for _, c := range []struct{ restarts, replay bool }{{true, false}, {true, true}, {false, false}, {false, true}} {
				t.Run(fmt.Sprintf("lost %d lagging %t %+v", lost, lagging, c), func(t *testing.T) {
					runSplice(t, c.replay, func(w *world, e *mockEngine, release func()) {
						if c.restarts {
							e.next, e.buffer = 0, nil
							e.publish(batch(store("", "x")))
							e.record(batch(store("", "z")))
						} else {
							e.send(0, firstBatch)
						}
						for range lost - 1 {
							e.record(batch(store("", "w")))
						}
						if lagging {
							release()
							e.publish(batch(store("", "y")))
							w.wait(time.Second)
						} else {
							e.publish(batch(store("", "y")))
							release()
						}
						want := 0
						if c.replay && !c.restarts {
							want = 4
						}
						w.want("abcd", want, "y", 1)
					})
				})
			}
		}
	}
}

// The successor's own overflow loses no evidence: the dropped batch still shows whether the run is the same.
func TestOverflowDropsTheReleasedBatch(t *testing.T) {
	holdsOne := func(c *Config, _ *Deps) { c.BufferBatches = 1 }
	for _, lagging := range []bool{false, true} {
		for want, second := range map[int][]byte{4: releasedBatch, 0: batch(store("", "other run"))} {
			t.Run(fmt.Sprintf("lagging %t want %d", lagging, want), func(t *testing.T) {
				runSplice(t, false, func(w *world, e *mockEngine, release func()) {
					e.send(0, firstBatch)
					if lagging {
						release()
					}
					e.send(1, second)
					e.publish(batch(store("", "y")))
					if !lagging {
						release()
					}
					w.wait(time.Second)
					w.want("abcd", want, "y", 1)
					equal(t, "dropped a batch", w.source("w1").Counters.Overflow > 0, true)
				}, holdsOne)
			})
		}
	}
}

// A successor whose buffer has no room must not wait for the released batch, which it would drop with the next ones.
func TestFullSuccessorDoesNotWaitForTheReleasedBatch(t *testing.T) {
	holdsNone := func(c *Config, _ *Deps) { c.BufferBytes = 1 }
	runSplice(t, false, func(w *world, e *mockEngine, release func()) {
		e.send(0, firstBatch)
		release()
		e.send(1, releasedBatch)
		e.publish(batch(store("", "y")))
		w.wait(time.Second)
		w.want("abcd", 4, "y", 1)
	}, holdsNone)
}

// A Dynamo rank that restarts has another publisher, so a missed batch raises no doubt about the run.
func TestDynamoWorkerContinuesWithoutTheReleasedBatch(t *testing.T) {
	runHandovers(t, func(w *world, h *handoverLog) {
		d := &dynamoWorker{Rank: mockdynamo.NewRank(mockdynamo.Identity{Worker: 1, Publisher: 1}, 8), w: w, name: "1", e: w.engine("d1", false)}
		w.registerAs(catalog.Registration{Worker: "1", Endpoint: d.e.endpoint, DynamoPublisher: 1})
		w.settle()
		earlier := d.Record(cached(indexer.Device, 1, 0, 50))
		d.e.sendRaw(earlier...)
		d.publish(cached(indexer.Device, 2, 0, 5))
		w.settle()
		at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
		h.commit(false, state.HandoverRelease, at)
		h.commit(true, state.HandoverOffer, state.Position{})
		d.e.sendRaw(earlier...)
		d.publish(cached(indexer.Device, 3, 0, 5))
		equal(t, "last step", h.commit(true, state.HandoverRelease, at).Step, state.HandoverFinish)
		d.want(1, 50)
		d.want(3, 5)
	})
}

type holdingWriter struct {
	sink.Writer
	holds *atomic.Bool
}

func (w holdingWriter) Holding() bool { return w.holds.Load() }

// An owner that was not adopted may lack the released batch, although the successor has no frame to wait for (rule H3).
func TestReleasedBatchIsNotAcknowledgedDuringAHold(t *testing.T) {
	var holds atomic.Bool
	withHolds := func(_ *Config, d *Deps) {
		inner := d.NewWriter
		d.NewWriter = func() sink.Writer { return holdingWriter{inner(), &holds} }
	}
	runSplice(t, false, func(w *world, _ *mockEngine, release func()) {
		holds.Store(true)
		release()
		equal(t, "acknowledged during the hold", w.rank("w1", 0).HasAcknowledged, false)
		holds.Store(false)
		w.wait(time.Second)
		r := w.rank("w1", 0)
		equal(t, "acknowledged after the hold", r.HasAcknowledged && r.Acknowledged == 1, true)
	}, withHolds)
}
