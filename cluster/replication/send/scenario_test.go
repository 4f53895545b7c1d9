package send

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// startReadLoops queries all nodes until stop is called.
func (w *world) startReadLoops() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for i, n := range w.all() {
		all.Go(func() { n.readLoop(ctx, uint64(i)) })
	}
	return func() {
		cancel()
		all.Wait()
	}
}

// incarnation returns the current incarnation of a worker's first rank.
func (w *world) incarnation(worker string) wire.SlotIncarnation {
	wk, _ := w.view().Catalog.Worker(worker)
	return wire.SlotIncarnation{Group: indexer.GroupID(wk.Group.ID), Slot: indexer.Slot(wk.Ranks[0].Slot), Incarnation: wk.Ranks[0].Incarnation}
}

// epochOf returns the assignment epoch of a worker's stream.
func (w *world) epochOf(worker string) uint64 {
	v := w.view()
	for _, src := range v.Catalog.Sources() {
		if src.Worker == worker {
			return v.Assignments[src.ID].AssignmentEpoch
		}
	}
	return 0
}

// injectFault writes an invalid frame to the node's index, which takes the replica out of sync.
func (n *node) injectFault(worker string, p indexer.PartitionID) {
	l := n.w.incarnation(worker)
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Group: l.Group, Partition: p, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: n.w.epochOf(worker)})
	b.Drop(indexer.Device, indexer.MakeRange(1<<20, 0, 1))
	n.w.injected++
	w := n.index.NewWriter()
	_ = w.Write(b.Frame())
	w.Close()
}

// A local or remote replica that a fault took out of sync is resynced.
func TestOutOfSyncReplicaIsResynced(t *testing.T) {
	t.Parallel()
	for _, where := range []string{"a", "b"} {
		t.Run(where, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := threeNodes(t, nil)
				time.Sleep(time.Second)
				stop := w.startReadLoops()
				for i := range 8 {
					w.node(where).injectFault(fmt.Sprint("i", i%4), indexer.PartitionID(i%int(w.partitions)))
					time.Sleep(300 * time.Millisecond)
				}
				stop()
				if st := w.node("a").fan.Stats(); st.ResyncRequests < 8 || st.Peers[where].Resyncs < 8 || st.Renewals > 0 {
					t.Errorf("8 replicas were closed: %+v", st)
				}
				w.endLenient(10 * time.Second)
			})
		})
	}
}

// A corrupt frame ends its session. All of the session's replicas are resynced in the next one.
func TestDamagedFrame(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		time.Sleep(time.Second)
		stop := w.startReadLoops()
		before := w.node("a").fan.Stats().Peers["b"]
		for range 4 {
			w.node("b").damage.Store(true)
			time.Sleep(3 * time.Second)
		}
		stop()
		if st := w.node("a").fan.Stats(); st.Peers["b"].Sessions != before.Sessions+4 || st.Peers["b"].Resyncs < before.Resyncs+4 || st.Renewals > 0 {
			t.Errorf("4 frames were damaged: %+v, before %+v", st, before)
		}
		if n := w.node("b").owner.Stats().Ignored["malformed"]; n != 4 {
			t.Errorf("%d messages were malformed, want 4", n)
		}
		w.endLenient(10 * time.Second)
	})
}

// If a partition's only replica is lost, its content cannot be recovered and the slot starts a new incarnation.
func TestOnlyReplicaLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, nil)
		for _, name := range []string{"a", "b"} {
			w.start(name)
		}
		w.begin(state.Move{Partition: 0, To: "b"}, state.Move{Partition: 1, To: "a"})
		w.register("i0", "a")
		w.register("i1", "a")
		w.node("a").startFeed(1, 2*time.Millisecond)
		time.Sleep(time.Second)
		w.node("b").stop()
		time.Sleep(500 * time.Millisecond)
		if w.mu.renewals > 0 {
			t.Error("renewed before anybody could take the new incarnation")
		}
		stop := w.startReadLoops()
		w.start("b")
		w.begin(state.Move{Partition: 0, To: "b"})
		time.Sleep(3 * time.Second)
		stop()
		if w.mu.renewals == 0 || !w.view().Ready(0, "b") {
			t.Errorf("%d renewals, b ready: %v", w.mu.renewals, w.view().Ready(0, "b"))
		}
		w.end(20 * time.Second)
	})
}

// Frames written before any receiver is reachable are buffered for the first one that connects.
func TestPending(t *testing.T) {
	t.Parallel()
	for name, hold := range map[string]int64{"within the limit": 0, "too many": 2 << 10} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, 4, func(c *Config) { c.HoldBytes = hold })
				names := []string{"a", "b", "c"}
				for _, n := range names[1:] {
					w.net.CutMesh("a", n)
					w.net.CutMesh(n, "a")
				}
				for _, n := range names {
					w.start(n)
				}
				for p := range w.partitions {
					w.begin(state.Move{Partition: p, To: "b"})
					w.begin(state.Move{Partition: p, To: "c"})
				}
				w.register("i0", "a")
				w.register("i1", "a")
				w.node("a").startFeed(1, 5*time.Millisecond)
				time.Sleep(400 * time.Millisecond)
				stop := w.startReadLoops()
				for _, n := range names[1:] {
					w.net.HealMesh("a", n)
					w.net.HealMesh(n, "a")
				}
				time.Sleep(3 * time.Second)
				stop()
				st := w.node("a").fan.Stats()
				if renewed := w.mu.renewals > 0; renewed != (hold > 0) || st.HeldBytes != 0 {
					t.Errorf("%d renewals: %+v", w.mu.renewals, st)
				}
				w.end(10 * time.Second)
			})
		})
	}
}

// A paused node affects only its own replicas. Frames keep flowing, and are acknowledged once its session
// has lapsed.
func TestSlowNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		time.Sleep(time.Second)
		stop := w.startReadLoops()
		w.net.PauseMesh("b", true)
		w.net.CutMesh("b", "a")
		time.Sleep(1500 * time.Millisecond) // the link's Timeout and Margin, plus a few ticks
		feed := w.node("a").feed()
		written := feed.w.Written()
		time.Sleep(50 * time.Millisecond)
		if applied := feed.w.Applied(); applied < written {
			t.Errorf("%d frames written, %d acknowledged without the node that stands still", written, applied)
		}
		if feed.w.Written() == written {
			t.Error("frames do not go on")
		}
		time.Sleep(6 * time.Second)
		w.net.PauseMesh("b", false)
		w.net.HealMesh("b", "a")
		time.Sleep(2 * time.Second)
		stop()
		if st := w.node("a").fan.Stats(); st.Peers["b"].Resyncs == 0 || st.Renewals > 0 {
			t.Errorf("b was not resynced again: %+v", st)
		}
		w.end(10 * time.Second)
	})
}

// slowTarget runs a layout change whose target receives all messages with a delay.
func slowTarget(t *testing.T) *world {
	w := threeNodes(t, nil)
	w.strict = true
	w.node("a").feed().slow(30 * time.Millisecond)
	time.Sleep(time.Second)
	w.net.SetMeshFault("a", "c", func([]byte) []time.Duration { return []time.Duration{300 * time.Millisecond} })
	for p := range w.partitions {
		w.begin(state.Move{Partition: p, To: "c", Drop: "b"})
	}
	time.Sleep(6 * time.Second)
	w.net.SetMeshFault("a", "c", nil)
	return w
}

// A layout change is reported only once the replicas on its targets are readable.
func TestReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := slowTarget(t)
		if jobs := w.view().Jobs; len(jobs) > 0 {
			t.Errorf("not committed: %+v", jobs)
		}
		w.end(10 * time.Second)
	})
}

// An assignment that directly follows a report voids it. The next report does not wait for Config.RetryMax.
func TestReportAgainAfterAssignment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reported := make(chan struct{})
		w := threeNodes(t, func(c *Config) {
			if report := c.Report; c.Name == "a" {
				c.RetryMax = time.Minute
				c.Report = func(ctx context.Context, r state.Report) error {
					err := report(ctx, r)
					<-reported // the response arrives after the next view
					return err
				}
			}
		})
		w.node("a").feed().slow(30 * time.Millisecond)
		w.register("i4", "b")
		time.Sleep(time.Second)
		w.net.SetMeshFault("b", "c", func([]byte) []time.Duration { return []time.Duration{300 * time.Millisecond} })
		w.begin(state.Move{Partition: 0, To: "c", Drop: "b"})
		time.Sleep(200 * time.Millisecond)
		if jobs := w.view().Jobs; len(jobs) != 1 || jobs[0].Waiting["a"] {
			t.Errorf("want a job that waits only for b: %+v", jobs)
		}
		w.register("i5", "a")
		close(reported)
		time.Sleep(time.Second)
		if jobs := w.view().Jobs; len(jobs) > 0 {
			t.Errorf("not committed: %+v", jobs)
		}
		w.stopAll()
		time.Sleep(time.Minute)
	})
}

// An owner is dropped without a replacement only once another owner is in sync. An owner in the shard map may
// have out-of-sync replicas that must be resynced from the departing one.
func TestDropWaitsForOtherReplica(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		time.Sleep(time.Second)
		w.net.SetMeshFault("b", "a", func([]byte) []time.Duration { return []time.Duration{300 * time.Millisecond} })
		for p := range w.partitions {
			w.node("a").injectFault("i0", indexer.PartitionID(p))
		}
		for w.node("a").fan.Stats().ResyncRequests < uint64(w.partitions) {
			time.Sleep(time.Millisecond)
		}
		var moves []state.Move
		for p := range w.partitions {
			moves = append(moves, state.Move{Partition: p, Drop: "b"})
		}
		w.begin(moves...)
		for begun := time.Now(); len(w.view().Jobs) > 0; time.Sleep(time.Millisecond) {
			if time.Since(begun) > 10*time.Second {
				t.Fatal("never committed")
			}
		}
		w.node("b").stop()
		time.Sleep(5 * time.Second)
		if w.mu.renewals > 0 {
			t.Errorf("%d slots had to begin anew: what they held went with b", w.mu.renewals)
		}
		w.endLenient(10 * time.Second)
	})
}

// lateOwner moves all partitions away from an owner whose view lags, and queries all nodes meanwhile.
func lateOwner(t *testing.T, linger time.Duration) *world {
	w := threeNodes(t, func(c *Config) { c.Linger = linger })
	time.Sleep(time.Second)
	w.mu.Lock()
	w.mu.lag = func(name string) time.Duration {
		if name == "b" {
			return 1500 * time.Millisecond
		}
		return 0
	}
	w.mu.Unlock()
	stop := w.startReadLoops()
	var moves []state.Move
	for p := range w.partitions {
		moves = append(moves, state.Move{Partition: p, To: "c", Drop: "b"})
	}
	w.begin(moves...)
	time.Sleep(6 * time.Second)
	stop()
	return w
}

// A replaced owner receives frames and counts for acknowledgements while it may still be queried, so a layout
// change never makes slots unreadable. Afterwards its replicas are freed.
func TestLinger(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := lateOwner(t, 3500*time.Millisecond)
		if r := w.mu.read; r.unreadable > 0 || r.complete < 1000 {
			t.Errorf("reads: %+v", r)
		}
		time.Sleep(3 * time.Second)
		if held := w.node("b").index.Stats().Held; held != ([indexer.NumTiers]uint64{}) {
			t.Errorf("b is no owner and holds %v", held)
		}
		w.end(10 * time.Second)
	})
	t.Run("mutant", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			w := lateOwner(t, time.Nanosecond)
			if w.mu.read.unreadable == 0 {
				t.Error("that the old owner is closed too early was not found")
			}
			w.stopAll()
			time.Sleep(time.Minute)
		})
	})
}

// Local replicas are freed, resynced and freed again, like those on peers.
func TestLocalReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		time.Sleep(500 * time.Millisecond)
		stop := w.startReadLoops()
		for range 2 {
			for p := range w.partitions {
				w.begin(state.Move{Partition: p, To: "c", Drop: "a"})
			}
			time.Sleep(4 * time.Second)
			if held := w.node("a").index.Stats().Held; held != ([indexer.NumTiers]uint64{}) {
				t.Errorf("a is no owner and holds %v", held)
			}
			for p := range w.partitions {
				w.begin(state.Move{Partition: p, To: "a", Drop: "c"})
			}
			time.Sleep(4 * time.Second)
			if held := w.node("c").index.Stats().Held; held != ([indexer.NumTiers]uint64{}) {
				t.Errorf("c is no owner and holds %v", held)
			}
		}
		stop()
		if st := w.node("a").fan.Stats(); st.Peers["a"].Resyncs < 8 || st.Renewals > 0 {
			t.Errorf("own replicas: %+v", st)
		}
		w.end(10 * time.Second)
	})
}

// Resyncs respect Config.Throttle and report monotonic progress.
func TestThrottleAndProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 20_000
		w := threeNodes(t, func(c *Config) { c.Throttle = rate })
		time.Sleep(2 * time.Second)
		fan := w.node("a").fan
		w.node("a").feed().setQuiet(true)
		begin := time.Now()
		var moves []state.Move
		for p := range w.partitions {
			moves = append(moves, state.Move{Partition: p, To: "c", Drop: "b"})
		}
		w.begin(moves...)
		last, partly := Progress{}, false
		for len(w.view().Jobs) > 0 && time.Since(begin) < time.Minute {
			time.Sleep(100 * time.Millisecond)
			for _, p := range fan.Progress() {
				if p.Open < last.Open || p.Bytes < last.Bytes || p.Replicas != 16 {
					t.Errorf("progress went from %+v to %+v", last, p)
				}
				partly = partly || p.Open > 0 && p.Open < p.Replicas
				last = p
			}
		}
		took := time.Since(begin).Seconds()
		bytes := fan.Stats().Peers["c"].ResyncBytes
		if got := float64(bytes) / took; got > 1.5*rate || !partly {
			t.Errorf("%d bytes in %.1f s, %.0f a second; seen in the middle: %v; last %+v", bytes, took, got, partly, last)
		}
		w.end(20 * time.Second)
	})
}

// A frame that exceeds the link's payload limit is delivered in pieces by a resync.
func TestLongFrame(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		time.Sleep(200 * time.Millisecond)
		feed := w.node("a").feed()
		feed.setQuiet(true)
		time.Sleep(100 * time.Millisecond)
		l := w.incarnation("i0")
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Group: l.Group, Partition: 2, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: w.epochOf("i0"), Sequence: 1 << 40})
		locals, engines := b.Store(indexer.Device, 1<<16, 0, indexer.Parent{}, 20_000)
		for i := range locals {
			locals[i], engines[i] = uint64(i), uint64(i)
		}
		feed.stop()
		w.node("a").fed.Store(nil)
		before := w.node("a").fan.Stats().Peers["b"]
		_ = feed.truth.Write(b.Frame())
		if err := feed.w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		st := w.node("a").fan.Stats()
		if st.Peers["b"].SendErrors != 1 || st.Peers["b"].Resyncs != before.Resyncs+1 || st.Peers["b"].Sessions != 1 {
			t.Errorf("%+v", st)
		}
		w.end(10 * time.Second)
	})
}

// newOwner moves partitions to a node behind a slow link. That node learns that it is an owner before the
// ingest node does.
func newOwner(t *testing.T) *world {
	w := threeNodes(t, nil)
	w.node("a").feed().slow(20 * time.Millisecond)
	time.Sleep(time.Second)
	w.mu.Lock()
	w.mu.lag = func(name string) time.Duration {
		if name == "a" {
			return 400 * time.Millisecond
		}
		return 0
	}
	w.mu.Unlock()
	w.net.SetMeshFault("a", "c", func([]byte) []time.Duration { return []time.Duration{150 * time.Millisecond} })
	stop := w.startReadLoops()
	for p := range w.partitions {
		w.begin(state.Move{Partition: p, To: "c", Drop: "b"})
		// The target is ahead of the ingest node only briefly, and the random reads can miss that.
		for i := range 2000 {
			w.node("c").read(p, allPrompts[i%len(allPrompts)])
			time.Sleep(time.Millisecond)
		}
	}
	stop()
	w.net.SetMeshFault("a", "c", nil)
	return w
}

// Acknowledgements wait for the target of a layout change. The target becomes readable when Raft commits the
// change, which may be before the ingest node learns of it.
func TestTargetsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newOwner(t)
		if jobs := w.view().Jobs; len(jobs) > 0 {
			t.Errorf("not committed: %+v", jobs)
		}
		w.end(10 * time.Second)
	})
}

// A resync that outlives its aborted layout change must not open replicas, because the target no longer
// receives frames.
func TestResyncOutlivesChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, func(c *Config) {
			c.Throttle = 3_000
			c.Linger = time.Second
		})
		w.node("a").feed().slow(20 * time.Millisecond)
		time.Sleep(3 * time.Second)
		var moves []state.Move
		for p := range w.partitions {
			moves = append(moves, state.Move{Partition: p, To: "c", Drop: "b"})
		}
		r := w.begin(moves...)
		time.Sleep(time.Second)
		w.must(state.Command{Abort: &r.Job})
		unfinished := w.node("a").fan.Stats().Peers["c"].Resyncs < 4
		time.Sleep(30 * time.Second)
		if !unfinished {
			t.Error("all resyncs were done when the change was aborted")
		}
		if held := w.node("c").index.Stats().Held; held != ([indexer.NumTiers]uint64{}) {
			t.Errorf("c holds %v", held)
		}
		w.begin(moves...)
		w.node("a").feed().setQuiet(true)
		time.Sleep(90 * time.Second)
		w.end(10 * time.Second)
	})
}

// A stalled target does not block resyncs to other targets.
func TestStuckTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := threeNodes(t, nil)
		w.start("d")
		for i := range 12 {
			w.register(fmt.Sprint("j", i), "a")
		}
		time.Sleep(5 * time.Second)
		w.node("a").feed().slow(50 * time.Millisecond)
		w.begin(state.Move{Partition: 0, To: "c", Drop: "b"}, state.Move{Partition: 1, To: "c", Drop: "b"})
		w.net.PauseMesh("c", true) // the session stays up until the link times out
		r := w.begin(state.Move{Partition: 2, To: "d", Drop: "b"}, state.Move{Partition: 3, To: "d", Drop: "b"})
		begin := time.Now()
		open := func(id uint64) bool {
			for _, j := range w.view().Jobs {
				if j.ID == id {
					return true
				}
			}
			return false
		}
		for open(r.Job) && time.Since(begin) < 20*time.Second {
			time.Sleep(10 * time.Millisecond)
		}
		if d := time.Since(begin); d > 800*time.Millisecond {
			t.Errorf("d waited for %v", d)
		}
		if n := w.node("a").fan.peers.get("c").activeResyncs.Load(); n != 3 {
			t.Errorf("%d resyncs of c are under way", n)
		}
		w.net.PauseMesh("c", false)
		time.Sleep(5 * time.Second)
		w.end(20 * time.Second)
	})
}

// An owner that learns of a failover before the old ingest node does rejects that node's frames. Its replica
// is then consistent but old, and must not be used as the source of a resync.
func TestSourceIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, nil)
		for _, name := range []string{"a", "b", "c"} {
			w.start(name)
		}
		w.begin(state.Move{Partition: 0, To: "b"})
		w.begin(state.Move{Partition: 0, To: "c"})
		w.register("i0", "a")
		w.node("a").startFeed(1, 5*time.Millisecond)
		time.Sleep(time.Second)
		stop := w.startReadLoops()
		l := w.incarnation("i0")
		w.node("b").owner.SetFence(l, w.epochOf("i0")+1, 0)
		time.Sleep(time.Second) // frames that b refuses
		w.node("c").injectFault("i0", 0)
		time.Sleep(2 * time.Second)
		stop()
		for _, f := range w.failed() {
			t.Error("violation:", f)
		}
		if st := w.node("a").fan.Stats(); w.mu.renewals == 0 || w.incarnation("i0") == l {
			t.Errorf("%d renewals: %+v", w.mu.renewals, st)
		}
		w.stopAll()
	})
}
