package search

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// All nodes return the same result: an owner without an RPC, any other node with one.
func TestAnyNodeServesReads(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.store("2", 1, 5, indexer.Host, indexer.Disk)
		for n := range 6 {
			for _, node := range []string{"a", "b", "c"} {
				r.check(node, n, r.query(node, n))
			}
		}
		for node, want := range map[string]Stats{"a": {Local: 6}, "b": {Local: 6}, "c": {Calls: 6}} {
			if got := r.nodes[node].s.Stats(); got.Local != want.Local || got.Calls != want.Calls || got.Hedges != 0 || got.Requests != 6 {
				t.Errorf("%s: %+v", node, got)
			}
		}
		if got := r.query("c", 1).tiers["2"].Depth; got != [indexer.NumTiers]uint32{0, 5, 5, 5} {
			t.Errorf("tiers over a call: %v", got)
		}
		if a, b := r.nodes["a"].served.Load(), r.nodes["b"].served.Load(); a == 0 || b == 0 {
			t.Errorf("calls are not balanced: %d and %d", a, b)
		}
		return r
	})
}

// Explain, AppendPath and ScoreSets return the same results over RPC as locally.
func TestReadKindsOverRPC(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.store("2", 1, 5, indexer.Host, indexer.Disk)
		here, there := r.nodes["a"].s.NewSearcher(), r.nodes["c"].s.NewSearcher()
		defer here.Close()
		defer there.Close()
		q := r.pathQuery(1)
		for _, worker := range []string{"0", "1", "2"} {
			_, slot := r.slot(worker)
			there.Begin(t.Context())
			want, got := here.Explain(q, slot, nil), there.Explain(q, slot, nil)
			if !slices.Equal(got, want) || len(got) != testBlocks {
				t.Errorf("explain %s: %v, want %v", worker, got, want)
			}
		}
		want := map[indexer.Slot]indexer.Prefix{}
		for worker, prefix := range map[string]indexer.Prefix{"2": {Length: 5, Host: 5, Lower: 5}, "0": {Length: 8, Device: 8}, "1": {Length: 3, Device: 3}} {
			_, slot := r.slot(worker)
			want[slot] = prefix
		}
		for _, x := range []*Searcher{here, there} {
			x.Begin(t.Context())
			if got := x.prefixes(q); !maps.Equal(got, want) {
				t.Errorf("prefixes: %+v", got)
			}
			s := append(sequence(1)[:6:6], 1, 2)
			got := x.AppendPath([]uint64{7}, indexer.SequenceQuery{Group: 1, Partition: q.Partition, Sequence: s})
			if !slices.Equal(got, append([]uint64{7}, path(1)[:6]...)) {
				t.Errorf("path: %v", got)
			}
			if c, err := x.Completeness(); c.Partial || c.Stale || err != nil {
				t.Errorf("%+v %v", c, err)
			}
		}
		if n := r.nodes["c"].s.Stats().Calls; n != 5 {
			t.Errorf("%d calls for five reads", n)
		}
		return r
	})
}

// After an owner dies, all reads succeed and only a few RPCs fail.
func TestOwnerDies(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.kill("a")
		for n := range 40 {
			r.check("a gone", n%6, r.query("c", n%6))
		}
		if s := r.nodes["c"].s.Stats(); s.Partial["partition"] != 0 || s.Failed["error"] > 5 {
			t.Errorf("%+v", s)
		}
		return r
	})
}

// A network partition drops the RPCs to one owner. The requester hedges to the other, and then prefers it.
func TestOwnerSilent(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.net.CutMesh("c", "a")
		slow := 0
		for n := range 100 {
			got := r.query("c", n%6)
			r.check("a silent", n%6, got)
			if got.took > 60*time.Millisecond {
				t.Errorf("query %d took %v", n, got.took)
			}
			if got.took > 0 {
				slow++
			}
			time.Sleep(20 * time.Millisecond)
		}
		s := r.nodes["c"].s.Stats()
		if s.Hedges == 0 || s.HedgesWon != s.Hedges || slow > 10 {
			t.Errorf("%d slow of 100, %+v", slow, s)
		}
		return r
	})
}

// RPCs to a slow owner are hedged and cancelled, and its late responses are discarded.
func TestSlowOwner(t *testing.T) {
	for _, hedge := range []time.Duration{0, 3 * time.Millisecond, -1} {
		inBubble(t, func(t *testing.T) *rig {
			r := newThreeNodeRig(t, func(c *Config) { c.Hedge = hedge })
			r.nodes["a"].index.hold.Store(int64(80 * time.Millisecond))
			var longest time.Duration
			for n := range 60 {
				got := r.query("c", n%6)
				r.check("a slow", n%6, got)
				longest = max(longest, got.took)
				time.Sleep(300 * time.Millisecond)
			}
			s := r.nodes["c"].s.Stats()
			limit := map[time.Duration]time.Duration{0: 25 * time.Millisecond, 3 * time.Millisecond: 3 * time.Millisecond, -1: 50 * time.Millisecond}[hedge]
			if s.HedgesWon == 0 || longest != limit || s.Failed["timeout"] != 0 {
				t.Errorf("hedge %v: the longest query took %v, want %v: %+v", hedge, longest, limit, s)
			}
			if late := r.nodes["c"].hub.Stats().Late; late == 0 {
				t.Error("no response came late")
			}
			return r
		})
	}
}

// Without owners, a response is partial: immediately if they are known to be dead, and at the deadline if
// they are unresponsive.
func TestAllOwnersGone(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.net.CutMesh("c", "a")
		r.net.CutMesh("c", "b")
		got := r.query("c", 1)
		if !got.Partial || got.Stale || got.err != nil || len(got.depth) != 0 || got.took != 100*time.Millisecond || len(got.Missing) != 1 ||
			!strings.Contains(got.Missing[0], fmt.Sprintf("partition %d: ", r.partition(1, 1))) ||
			!strings.Contains(got.Missing[0], "a: no answer within 100ms") || !strings.Contains(got.Missing[0], "b: no answer within 100ms") {
			t.Errorf("silent owners: %+v", got)
		}
		r.mu.Lock()
		r.nodes["c"].dead = map[string]bool{"a": true, "b": true}
		r.mu.Unlock()
		r.kill("a")
		r.kill("b")
		for i := range 10 { // each dead owner is probed once a second
			if got = r.query("c", 1); !got.Partial || i > 0 && got.took > 0 {
				t.Errorf("dead owners: %+v after %v", got, got.took)
			}
		}
		if !strings.Contains(got.Missing[0], "a: not alive") || !strings.Contains(got.Missing[0], "b: not alive") {
			t.Errorf("%v", got.Missing)
		}
		if s := r.nodes["c"].s.Stats(); s.Partial["partition"] != 11 || s.Failed["timeout"] > 4 {
			t.Errorf("%+v", s)
		}
		return r
	})
}

// An owner that is wrongly reported dead is still probed once a second.
func TestAliveIsAHint(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.mu.Lock()
		r.nodes["c"].dead = map[string]bool{"a": true, "b": true}
		r.mu.Unlock()
		r.check("first probe", 1, r.query("c", 1))
		r.check("second probe", 1, r.query("c", 1))
		if got := r.query("c", 1); !got.Partial {
			t.Errorf("both were probed already: %+v", got)
		}
		time.Sleep(time.Second)
		r.check("a second later", 1, r.query("c", 1))
		return r
	})
}

// A partition without a ready owner yields a partial response.
func TestNoReadyOwner(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.introduce("a", 11) // both have restarted, so their ownership is recorded under old boot IDs
		r.introduce("b", 12)
		got := r.query("c", 1)
		if want := fmt.Sprintf("partition %d: no ready owner", r.partition(1, 1)); !got.Partial || !slices.Equal(got.Missing, []string{want}) || len(got.depth) != 0 {
			t.Errorf("%+v", got)
		}
		return r
	})
}

// Completeness.Missing has no duplicates and a bounded length.
func TestMissingIsBounded(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		for i := range 40 {
			name := fmt.Sprint("x", i)
			r.register(name)
			r.setOutOfSync(true, name, 1, "a", "b")
		}
		x := r.nodes["a"].s.NewSearcher()
		defer x.Close()
		var got queryResult
		for range 2 { // reuse the Searcher for a second request
			got = r.queryWith(x, r.nodes["a"], 1)
		}
		if !got.Partial || len(got.Missing) != maxMissing+1 || got.Missing[maxMissing] != fmt.Sprintf("and %d more", 40-maxMissing) {
			t.Errorf("%q", got.Missing)
		}
		return r
	})
}

// A node that is isolated from the leader stays ready unless it refuses stale reads.
func TestReadyWhileServingReads(t *testing.T) {
	for name, tune := range map[string]func(*Config){"mark": nil, "refuse": refuse} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) *rig {
				r := newThreeNodeRig(t, tune)
				r.isolate(true, "a")
				time.Sleep(6 * time.Second)
				ready, _, _ := r.nodes["a"].s.Ready()
				got := r.query("a", 1)
				if serves := got.err == nil; !got.Stale || ready != serves || ready != (tune == nil) {
					t.Errorf("ready %v, response %+v", ready, got)
				}
				return r
			})
		})
	}
}

// Ready depends on the lease, the boot ID and the shard map.
func TestReady(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, refuse)
		want := func(node, reason string) {
			t.Helper()
			if ok, got, detail := r.nodes[node].s.Ready(); got != reason || ok != (reason == "") || ok != (detail == "") {
				t.Errorf("%s: %v %q %q, want %q", node, ok, got, detail, reason)
			}
		}
		want("a", "")
		want("c", NotReadyJoining)
		r.isolate(true, "a")
		time.Sleep(6 * time.Second)
		want("a", NotReadyLease)
		want("b", "")
		r.introduce("b", 12) // b restarts
		want("b", NotReadyJoining)
		r.kill("b")
		r.start("b", 12)
		time.Sleep(time.Second)
		want("b", notReadyCatchingUp)
		for p := range uint32(testParts) {
			r.move(p, "b", "")
		}
		want("b", "")
		return r
	})
}

// A new node may miss the leader's first responses. It obtains its lease soon afterwards, without a warning.
func TestFirstProof(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		var log bytes.Buffer // written by one goroutine at a time, and read after synctest.Wait
		r := newThreeNodeRig(t, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		r.kill("a")
		r.introduce("a", 12)
		n := r.start("a", 12)
		r.isolate(true, "a")
		time.Sleep(300 * time.Millisecond)
		r.isolate(false, "a")
		time.Sleep(500 * time.Millisecond)
		if !n.s.lease.held(latest) {
			t.Error("no proof half a second after the leader can answer")
		}
		synctest.Wait()
		if log.Len() > 0 {
			t.Errorf("it warns: %s", &log)
		}
		r.isolate(true, "a")
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if !strings.Contains(log.String(), "cannot confirm that the shard map is current") {
			t.Errorf("ten seconds without a leader: %q", &log)
		}
		return r
	})
}

// A request ends when its context is cancelled. After Run has returned, a remote read reports the shutdown.
func TestCancellationAndShutdown(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.net.CutMesh("c", "a")
		r.net.CutMesh("c", "b")
		x := r.nodes["c"].s.NewSearcher()
		defer x.Close()
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(10*time.Millisecond, cancel)
		start := time.Now()
		x.Begin(ctx)
		x.rows(indexer.Read{Query: r.pathQuery(1)})
		c, err := x.Completeness()
		if took := time.Since(start); took != 10*time.Millisecond || !c.Partial || err != nil {
			t.Errorf("after %v: %+v %v", took, c, err)
		}
		n := r.nodes["c"]
		r.kill("c")
		if got := r.queryWith(x, n, 1); !got.Partial || !strings.Contains(got.Missing[0], errEnded.Error()) {
			t.Errorf("after the end: %+v", got)
		}
		return r
	})
}

func TestConfig(t *testing.T) {
	for _, c := range []Config{{}, {Name: "a"}, {Name: "a", Boot: 1, Deadline: -1}, {Name: "a", Boot: 1, TServe: time.Millisecond}, {Name: "a", Boot: 1, StaleReads: "x"}} {
		if err := c.Validate(); err == nil {
			t.Errorf("%+v passes", c)
		}
	}
	if _, err := New(Config{Name: "a", Boot: 1}, Deps{}); err == nil {
		t.Error("no dependencies")
	}
}

// DumpSlot combines partitions from the owners that can read them.
func TestDumpSlot(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		g, slot := r.slot("0")
		incarnation := r.incarnation("0")
		dump := func(node string) (n int, err error) {
			err = r.nodes[node].s.DumpSlot(t.Context(), g, slot, incarnation, func(s indexer.Extent) error {
				n += len(s.Locals)
				return nil
			})
			return n, err
		}
		all := 6 * testBlocks
		for _, node := range []string{"a", "b", "c"} {
			if n, err := dump(node); n != all || err != nil {
				t.Errorf("%s: %d blocks of %d, %v", node, n, all, err)
			}
		}
		// Each owner has one out-of-sync replica, in different partitions.
		one, other := r.pathIn(0, 0), r.pathIn(1, 0)
		r.setOutOfSync(true, "0", one, "a")
		r.setOutOfSync(true, "0", other, "b")
		for _, node := range []string{"a", "b", "c"} {
			if n, err := dump(node); n != all || err != nil {
				t.Errorf("%s with replicas out of sync: %d blocks of %d, %v", node, n, all, err)
			}
		}
		r.setOutOfSync(true, "0", one, "b")
		for _, node := range []string{"a", "b", "c"} {
			if _, err := dump(node); !errors.Is(err, errUnreadable) || !strings.Contains(err.Error(), "partition 0") {
				t.Errorf("%s without a replica: %v", node, err)
			}
		}
		stop := errors.New("stop")
		if err := r.nodes["c"].s.DumpSlot(t.Context(), g, slot, incarnation, func(indexer.Extent) error { return stop }); err == nil {
			t.Error("the visitor's error is lost")
		}
		r.apply(state.Command{Unregister: &state.Unregister{Unregistration: catalog.Unregistration{Worker: "0", Model: "m"}}})
		if n, err := dump("c"); n != 0 || err != nil {
			t.Errorf("a slot that is retired: %d blocks, %v", n, err)
		}
		return r
	})
}
