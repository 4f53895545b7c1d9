package stream

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// fakeAssignment simulates the log's assignment of all sources to this node or another one.
type fakeAssignment struct{ w *world }

// assign commits a failover of all sources to this node, or to another node if here is false.
func (a *fakeAssignment) assign(here bool) {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()
	a.w.at++
	a.w.epoch = a.w.at
	a.w.away = !here
	for _, s := range a.w.catalog.View().Sources() {
		a.w.catalog.FailedOver(a.w.at, s.ID)
	}
	a.w.follow()
}

func runAssigned(t *testing.T, opts []option, test func(w *world, a *fakeAssignment)) {
	run(t, opts, func(w *world) { test(w, &fakeAssignment{w}) })
}

// ingestedElsewhere registers w1 as if another node ingested it, and writes that node's blocks for path into the
// index.
func (w *world) ingestedElsewhere(e *mockEngine, path string) {
	w.t.Helper()
	w.mu.Lock()
	w.away = true
	w.mu.Unlock()
	w.register("w1", e)
	incarnation := w.incarnation("w1", 0)
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: 1, Partition: w.partition(path), Incarnation: incarnation, AssignmentEpoch: incarnation, Sequence: 1})
	locals, engines := b.Store(indexer.Device, 0, 0, indexer.Parent{}, len(path))
	copy(locals, w.locals(path))
	copy(engines, hashes("", path))
	if err := w.index.NewWriter().Write(b.Frame()); err != nil {
		w.t.Fatal(err)
	}
	w.want(path, len(path))
}

// Without Deps.Failover, a failover replays the engine's buffer into a new incarnation. No block of the old
// incarnation counts, even if the engine still holds it.
func TestFailoverStartsOver(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", true)
		e.next = 70
		e.record(batch(store("", "abc")))
		e.record(batch(store("abc", "d"), store("", "xyz")))
		e.record(batch(remove("xyz")))
		w.ingestedElsewhere(e, "abcq")
		incarnation := w.incarnation("w1", 0)
		w.delay = 5 * time.Second
		a.assign(true)
		w.settle()
		st := w.source("w1")
		equal(t, "state", st.Ranks[0].State, Buffering)
		wantReplayRequests(t, e) // the replay waits for the new incarnation
		e.publish(batch(store("abcd", "e")))
		w.wait(10 * time.Second)
		w.want("abcde", 5, "abcq", 3, "xyz", 2)
		equal(t, "first replay from", e.requests[0], 0)
		st = w.source("w1")
		equal(t, "state", st.Ranks[0].State, Active)
		equal(t, "incarnations", w.renewals, 1)
		if w.incarnation("w1", 0) <= incarnation {
			t.Error("the incarnation is the old one")
		}
		const note = "taken over from another node: started over, 3 batches replayed"
		if r := st.Ranks[0]; !slices.Contains(r.Notes, note) || len(r.Warnings) > 0 {
			t.Errorf("notes %q, warnings %q", r.Notes, r.Warnings)
		}
		equal(t, "purged by ingest", len(w.purged), 0) // this node never wrote the old incarnation
		w.wait(diagnose.ReportedFor)
		if w := w.source("w1").Ranks[0].Notes; len(w) > 0 {
			t.Errorf("notes %q", w)
		}
	})
}

// Without a replay endpoint, the new incarnation gets the batches that arrived while it was proposed, and later ones.
func TestFailoverWithoutReplay(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", false)
		e.next = 70
		w.ingestedElsewhere(e, "abc")
		w.delay = 5 * time.Second
		a.assign(true)
		w.settle()
		e.publish(batch(store("", "xy")))
		e.publish(batch(store("xy", "z"), store("abc", "d")))
		w.want("xyz", 0)
		w.wait(10 * time.Second)
		w.want("xyz", 3, "abc", 0, "abcd", 0)
		equal(t, "incarnations", w.renewals, 1)
		equal(t, "gaps", w.source("w1").Counters.Gaps, 0)
	})
}

// While the log refuses one rank's new incarnation, the stream's other ranks continue.
func TestFailoverOfOneRankRefused(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", true)
		e.record(rankBatch(0, store("", "abc")))
		e.record(rankBatch(1, store("", "xyz")))
		w.mu.Lock()
		w.away = true
		w.mu.Unlock()
		w.register("w1", e, 0, 1)
		w.refuseRank = func(rank uint32) error {
			if rank == 0 {
				return catalog.ErrExhausted
			}
			return nil
		}
		a.assign(true)
		w.wait(3 * time.Second)
		equal(t, "rank 1", w.score("xyz", 1), 3)
		equal(t, "rank 0", w.score("abc"), 0)
		equal(t, "waiting", w.source("w1").Ranks[0].Waiting, 1)
		w.mu.Lock()
		w.refuseRank = nil
		w.mu.Unlock()
		w.wait(time.Minute)
		equal(t, "rank 1", w.score("xyz", 1), 3)
		equal(t, "rank 0", w.score("abc"), 3)
		equal(t, "incarnations", w.renewals, 2)
	})
}

// A source is assigned away and back, so other nodes may have written in between. This process reports the purge
// of the slot that it wrote before, and of no other.
func TestSourceReassignedAndReturned(t *testing.T) {
	for _, seen := range []bool{true, false} {
		runAssigned(t, nil, func(w *world, a *fakeAssignment) {
			e := w.engine("e1", true)
			w.register("w1", e)
			grow(e, 0, 3)
			first := catalog.Retired{Group: 1, Slot: 0, Incarnation: w.incarnation("w1", 0)}
			if seen { // otherwise both changes are in one view
				a.assign(false)
				w.settle()
				equal(t, "sources", len(w.m.Status()), 0)
				w.want("abc", 3)
				grow(e, 3, 2)
				w.want("abcde", 3)
			} else {
				grow(e, 3, 2)
			}
			if !w.m.Reports(first) {
				t.Error("a slot that was written here is nobody's to report")
			}
			a.assign(true)
			w.settle()
			w.want("abcde", 5)
			equal(t, "incarnations", w.renewals, 1)
			equal(t, "sources", len(w.m.Status()), 1)
			if !slices.Equal(w.purged, []catalog.Retired{first}) {
				t.Errorf("purged %v, want %v", w.purged, first)
			}
			if w.m.Reports(first) {
				t.Error("it is to be reported again")
			}
			e.publish(batch(remove("abcde")))
			w.want("abcde", 4)
			equal(t, "losses", w.source("w1").Counters.Losses, 0)
		})
	}
}

// The source's next ingest node begins a new incarnation. This node still reports the purge of the old slot,
// exactly once, and does not clear it before that.
func TestSlotOfReassignedSourceIsReported(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		first := catalog.Retired{Group: 1, Slot: 0, Incarnation: w.incarnation("w1", 0)}
		a.assign(false)
		w.settle()
		equal(t, "held", w.index.Stats().Held[0], 3)
		if err := w.commit(func(at uint64) error {
			_, err := w.catalog.NewIncarnation(at, "w1", 0, first.Incarnation)
			return err
		}); err != nil {
			t.Fatal(err)
		}
		second := w.incarnation("w1", 0)
		w.settle()
		if !slices.Equal(w.purged, []catalog.Retired{first}) {
			t.Errorf("purged %v, want %v", w.purged, first)
		}
		w.unregister("w1", nil)
		w.settle()
		equal(t, "purged", len(w.purged), 1)
		if w.m.Reports(catalog.Retired{Group: 1, Slot: 1, Incarnation: second}) {
			t.Error("an incarnation of another node is this node's to report")
		}
	})
}

// A rank that is registered after a failover begins under the current epoch, so it does not start over.
func TestLaterRankIsNoFailover(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", true)
		w.ingestedElsewhere(e, "abc")
		a.assign(true)
		w.settle()
		w.register("w1", e, 1)
		e.publish(rankBatch(1, store("", "xyz")))
		w.settle()
		equal(t, "rank 1", w.score("xyz", 1), 3)
		equal(t, "incarnations", w.renewals, 1)
		if w := slices.Concat(w.source("w1").Ranks[1].Warnings, w.source("w1").Ranks[1].Notes); len(w) > 0 {
			t.Errorf("warnings %q", w)
		}
	})
}

// A probe detects an in-place restart (rule T5) while a batch of the old run is still unread. That batch must
// not be applied to the new incarnation.
func TestOldBatchBehindAProbe(t *testing.T) {
	for _, c := range []struct {
		name string
		n    int // batches of the new run by then
	}{{"nothing yet", 0}, {"fewer", 2}, {"exactly as many", 3}, {"more", 6}} {
		t.Run(c.name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", true)
				w.register("w1", e)
				grow(e, 0, 3)
				old := e.subscription()
				late := batch(store("", "pq"), store("abc", "d"))
				requests := 0
				e.onRequest = func(uint64) {
					switch requests++; requests {
					case 1:
						e.next, e.buffer = 0, nil
						for i := range c.n {
							e.record(batch(store("xyzuvw"[:i], "xyzuvw"[i:i+1])))
						}
					case 2: // delivered before the response
						old.do(func() { old.h.OnMessage([][]byte{nil, seqFrame(3), late}) })
					}
				}
				w.wait(7 * time.Second) // ends before the next probe
				w.want("abcd", 0, "pq", 0, "xyzuvw", c.n)
				equal(t, "incarnations", w.renewals, 1)
				e.publish(batch(store("", "m")))
				w.want("abcd", 0, "pq", 0, "xyzuvw", c.n, "m", 1)
				st := w.source("w1")
				equal(t, "restarts", st.Counters.Restarts, 1)
				equal(t, "state", st.Ranks[0].State, Active)
			})
		})
	}
}

func digestOf(payload []byte) uint64 { return xxh3.Hash(payload) &^ 0xffff }

// An engine restarts in place while its batches are buffered, and the new run ends just before the sequence of
// the old run's buffered batches. Those must not be taken as its continuation, whether the new run first
// arrives live or by replay.
func TestRestartWhileBuffering(t *testing.T) {
	for _, late := range []bool{false, true} {
		t.Run(fmt.Sprintf("live batches after the replay=%t", late), func(t *testing.T) {
			runAssigned(t, nil, func(w *world, a *fakeAssignment) {
				e := w.engine("e1", true)
				w.ingestedElsewhere(e, "q")
				w.delay = 5 * time.Second
				a.assign(true)
				w.settle()
				e.next = 3
				e.publish(batch(store("", "old")))
				e.next, e.buffer = 0, nil
				run := [][]byte{batch(store("", "x")), batch(store("x", "y")), batch(store("xy", "z"))}
				for _, b := range run {
					if late {
						e.record(b)
					} else {
						e.publish(b)
					}
				}
				w.wait(10 * time.Second)
				if late {
					for seq, b := range run {
						e.send(uint64(seq), b)
					}
					w.wait(10 * time.Second)
				}
				w.want("old", 0, "xyz", 3)
				e.publish(batch(store("xyz", "w")))
				w.settle()
				w.want("old", 0, "xyzw", 4)
			})
		})
	}
}
