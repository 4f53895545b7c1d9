package search

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// scenario injects one fault and checks the behavior that the rules require. The mutants of package
// overlay show that it fails without the rule.
type scenario func(t *testing.T) *rig

var scenarios = map[string]scenario{
	"lease lost at the requester":      leaseLostAtRequester,
	"lease lost at the owner":          leaseLostAtOwner,
	"paused between lease and end":     pausedAfterReading,
	"map proved while it is read":      provedWhileRead,
	"responder behind":                 responderBehind,
	"requester behind":                 requesterBehind,
	"requester never catches up":       requesterStuck,
	"unreadable at one owner":          unreadableAtOne,
	"unreadable at all owners":         unreadableAtAll,
	"resynced while it is read":        resyncedDuringRead,
	"owner restarted":                  ownerRestarted,
	"restart not yet known":            restartUnknown,
	"partition moved":                  partitionMoved,
	"partition moved to the requester": partitionMovedHere,
	"only the requester can read it":   movedHereAndUnreadableThere,
	"moved to the requester and back":  movedHereAndBack,
	"slot reused":                      slotReused,
}

func TestFaults(t *testing.T) {
	for name, run := range scenarios {
		t.Run(name, func(t *testing.T) {
			inBubble(t, run)
		})
	}
}

func refuse(c *Config) { c.StaleReads = StaleRefuse }

// A node that is isolated from the leader marks its responses stale after TServe, not earlier, and
// recovers when it reconnects.
func leaseLostAtRequester(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	for _, node := range []string{"c", "b"} {
		r.isolate(true, node)
		time.Sleep(3 * time.Second)
		r.check(node+" within the lease", 1, r.query(node, 1))
		time.Sleep(4 * time.Second)
		got := r.query(node, 1)
		if !got.Stale || got.Partial || got.err != nil || got.MapAge < 5*time.Second || got.MapAge > 9*time.Second || got.depth["0"] != testBlocks {
			r.fail("%s without a lease: %+v", node, got)
		}
		r.isolate(false, node)
		time.Sleep(2 * time.Second)
		r.check(node+" again", 1, r.query(node, 1))
	}
	if s := r.nodes["c"].s.Stats(); s.Stale != 1 || s.Refused != 0 || s.LeaseFailed == 0 || !s.LeaseHeld {
		r.fail("%+v", s)
	}
	return r
}

// An owner without a lease may have lost its ownership, so StaleRefuse refuses its responses.
func leaseLostAtOwner(t *testing.T) *rig {
	r := newThreeNodeRig(t, refuse)
	r.isolate(true, "a", "b")
	time.Sleep(7 * time.Second)
	got := r.query("c", 1)
	if !errors.Is(got.err, ErrStale) || !got.Stale || got.MapAge < 5*time.Second || !strings.Contains(got.err.Error(), "cannot confirm that its shard map is current") {
		r.fail("owners without a lease: %+v", got)
	}
	if s := r.nodes["c"].s.Stats(); got.Stale && (s.Stale != 1 || s.Refused != 1) {
		r.fail("%+v", s)
	}
	r.isolate(false, "a", "b")
	time.Sleep(2 * time.Second)
	r.check("again", 1, r.query("c", 1))
	return r
}

// A process may be paused between any two steps, so the lease must be checked after the trees are read.
func pausedAfterReading(t *testing.T) *rig {
	r := newThreeNodeRig(t, func(c *Config) { c.Deadline = time.Minute; c.Hedge = -1 })
	for _, node := range []string{"a", "c"} {
		r.isolate(true, "a", "b")
		r.nodes["a"].index.pause.Store(int64(7 * time.Second))
		r.nodes["b"].index.pause.Store(int64(7 * time.Second))
		if got := r.query(node, 1); !got.Stale {
			r.fail("asked %s, and the owner stood still for longer than its lease: %+v", node, got)
		}
		r.isolate(false, "a", "b")
		r.nodes["a"].index.pause.Store(0)
		r.nodes["b"].index.pause.Store(0)
		time.Sleep(3 * time.Second)
	}
	return r
}

// A read under an expired view stays stale even if a later view is confirmed before the read ends.
func provedWhileRead(t *testing.T) *rig {
	r := newThreeNodeRig(t, func(c *Config) { c.Deadline = time.Minute; c.Hedge = -1 })
	for _, node := range []string{"a", "b"} {
		r.lag(true, node)
		r.isolate(true, node)
		time.Sleep(7 * time.Second)
		r.register("new at " + node)
		r.store("new at "+node, 1, 4)
		r.nodes[node].index.pause.Store(int64(2 * time.Second))
		time.AfterFunc(100*time.Millisecond, func() {
			r.lag(false, node)
			r.isolate(false, node)
		})
		if got := r.query(node, 1); !got.Stale {
			r.check("asked "+node+", whose map was old", 1, got)
		}
		r.nodes[node].index.pause.Store(0)
	}
	return r
}

// An owner whose log is behind the requester's catches up before it responds. Until then it may not know
// its ownership or the slots' incarnations.
func responderBehind(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.lag(true, "a", "b")
	r.register("new")
	r.store("new", 1, 4)
	time.AfterFunc(40*time.Millisecond, func() { r.lag(false, "a") })
	got := r.query("c", 1)
	r.check("owners behind", 1, got)
	if got.took < 40*time.Millisecond {
		r.fail("answered after %v, before any owner knew", got.took)
	}
	r.lag(true, "a")
	r.register("newer")
	if got := r.query("c", 1); !got.Partial || len(got.depth) != 0 {
		r.fail("owners that never catch up: %+v", got)
	}
	r.lag(false, "a", "b")
	r.check("caught up", 1, r.query("c", 1))
	return r
}

// A requester that is behind waits until it can resolve every slot.
func requesterBehind(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.lag(true, "c")
	r.register("new")
	r.store("new", 1, 4)
	time.AfterFunc(30*time.Millisecond, func() { r.lag(false, "c") })
	r.check("requester behind", 1, r.query("c", 1))
	return r
}

func requesterStuck(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.lag(true, "c")
	r.register("new")
	r.store("new", 1, 4)
	got := r.query("c", 1)
	if !got.Partial || len(got.Missing) != 1 || !strings.Contains(got.Missing[0], "node c has applied the log to") {
		r.fail("an requester that never catches up: %+v", got)
	}
	return r
}

// Slots that one owner cannot read are requested from another, and the first owner's results for them are
// discarded.
func unreadableAtOne(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	_, slot := r.slot("0")
	n := 1
	p := r.partition(1, n)
	// The out-of-sync replica misses this removal, so it shows more blocks than the worker holds.
	drop := func(node string) {
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Group: 1, Partition: p, Slot: slot, Incarnation: 1, AssignmentEpoch: 1, Sequence: 2})
		b.Drop(indexer.Device, indexer.MakeRange(indexer.Run(n), 2, testBlocks-2))
		w := r.nodes[node].index.NewWriter()
		defer w.Close()
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
	}
	drop("b")
	r.held[heldKey{"0", n}] = 2
	r.setOutOfSync(true, "0", n, "a")
	for range 6 {
		for _, node := range []string{"a", "b", "c"} {
			r.check(node, n, r.query(node, n))
		}
	}
	// Check the other kinds of read.
	for _, node := range []string{"a", "c"} {
		x := r.nodes[node].s.NewSearcher()
		defer x.Close()
		for range 3 {
			x.Begin(t.Context())
			states := x.Explain(r.pathQuery(n), slot, nil)
			if !states[1].Tiers.Has(indexer.Device) || states[2].Tiers != 0 || !states[2].Evicted {
				r.fail("%s explains %v", node, states)
			}
			_, other := r.slot("1")
			prefixes := x.prefixes(r.pathQuery(n))
			if prefixes[other].Length != 3 || prefixes[slot].Length != 2 {
				r.fail("%s: prefixes %v", node, prefixes)
			}
			if c, err := x.Completeness(); c.Partial || err != nil {
				r.fail("%s: %+v %v", node, c, err)
			}
		}
	}
	return r
}

// A replica that comes in sync between the tree read and the validation is unreadable for that read.
func resyncedDuringRead(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	g, slot := r.slot("0")
	n := 1
	for _, node := range []string{"a", "c"} {
		if err := r.nodes["a"].index.Purge(t.Context(), g, slot); err != nil {
			t.Fatal(err)
		}
		r.setOutOfSync(true, "0", n, "a")
		r.nodes["a"].index.pause.Store(int64(10 * time.Millisecond))
		time.AfterFunc(5*time.Millisecond, func() {
			r.nodes["a"].write(g, r.partition(g, n), slot, n, testBlocks)
			r.setOutOfSync(false, "0", n, "a")
		})
		r.check(node, n, r.query(node, n))
		time.Sleep(time.Second)
		r.nodes["a"].index.pause.Store(0)
	}
	return r
}

func unreadableAtAll(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.setOutOfSync(true, "1", 1, "a", "b")
	want := fmt.Sprintf("instance 1 rank 0 in partition %d: ", r.partition(1, 1))
	for _, node := range []string{"a", "b", "c"} {
		got := r.query(node, 1)
		if !got.Partial || got.Stale || len(got.Missing) != 1 || !strings.HasPrefix(got.Missing[0], want) || got.depth["0"] != testBlocks || got.depth["1"] != 0 {
			r.fail("%s: %+v", node, got)
		}
		if got.took > 0 {
			r.fail("%s: %v for what nobody can answer", node, got.took)
		}
		r.check(node+", another partition", r.pathIn((r.partition(1, 1)+1)%testParts, 0), r.query(node, r.pathIn((r.partition(1, 1)+1)%testParts, 0)))
	}
	return r
}

// A restarted process does not serve the partitions that its predecessor owned.
func ownerRestarted(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.kill("a")
	r.introduce("a", 11)
	r.start("a", 11)
	time.Sleep(time.Second)
	for range 6 {
		for _, node := range []string{"a", "b", "c"} {
			r.check(node, 1, r.query(node, 1))
		}
	}
	return r
}

// As ownerRestarted, but the log does not have the new boot ID yet.
func restartUnknown(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.kill("a")
	r.start("a", 11)
	time.Sleep(time.Second)
	for range 6 {
		for _, node := range []string{"a", "c"} {
			r.check(node, 1, r.query(node, 1))
		}
	}
	return r
}

// A partition moves while the requester lags. The former owner rejects the read with its map index, and
// the requester plans again.
func partitionMoved(t *testing.T) *rig {
	r := newRig(t, nil, []string{"a", "b", "c"}, []string{"a"}, []string{"a"}, []string{"a"}, []string{"a"})
	r.register("0")
	r.store("0", 1, 4)
	r.lag(true, "c")
	p := r.partition(1, 1)
	r.move(uint32(p), "b", "a")
	g, slot := r.slot("0")
	r.nodes["b"].write(g, p, slot, 1, 4)
	if err := r.nodes["a"].index.Purge(t.Context(), g, slot); err != nil { // a has freed it
		t.Fatal(err)
	}
	time.AfterFunc(20*time.Millisecond, func() { r.lag(false, "c") })
	got := r.query("c", 1)
	r.check("moved", 1, got)
	r.check("at the former owner", 1, r.query("a", 1))
	if s := r.nodes["c"].s.Stats(); s.Replans != 1 || got.took < 20*time.Millisecond || got.took > 25*time.Millisecond {
		r.fail("after %v: %+v", got.took, s)
	}
	r.lag(true, "c")
	r.move(uint32(p), "a", "b")
	if got := r.query("c", 1); !got.Partial {
		r.fail("an requester that cannot learn the layout: %+v", got)
	}
	return r
}

// The former owner's rejection reveals that the requester itself has become the only owner.
func partitionMovedHere(t *testing.T) *rig { return movedHere(t, "a") }

// As partitionMovedHere, but a second owner remains that cannot read the slot.
func movedHereAndUnreadableThere(t *testing.T) *rig { return movedHere(t, "a", "c") }

func movedHere(t *testing.T, owners ...string) *rig {
	r := newRig(t, nil, []string{"a", "b", "c"}, owners, owners, owners, owners)
	r.register("0")
	r.store("0", 1, 4)
	r.setOutOfSync(true, "0", 1, "c")
	r.lag(true, "b")
	p := r.partition(1, 1)
	r.move(uint32(p), "b", "a")
	g, slot := r.slot("0")
	r.nodes["b"].write(g, p, slot, 1, 4)
	time.AfterFunc(20*time.Millisecond, func() { r.lag(false, "b") })
	r.check("moved here", 1, r.query("b", 1))
	return r
}

// The partition moves away from the requester again during its local read.
func movedHereAndBack(t *testing.T) *rig {
	owner := []string{"a"}
	r := newRig(t, nil, []string{"a", "b"}, owner, owner, owner, owner)
	r.register("0")
	r.store("0", 1, 4)
	r.lag(true, "b")
	p := uint32(r.partition(1, 1))
	r.move(p, "b", "a")
	r.nodes["b"].index.pause.Store(int64(20 * time.Millisecond))
	time.AfterFunc(20*time.Millisecond, func() { r.lag(false, "b") })
	time.AfterFunc(30*time.Millisecond, func() { r.move(p, "a", "b") })
	r.check("moved twice", 1, r.query("b", 1))
	return r
}

// A slot is reused while a response is in flight. The new incarnation must not be credited.
func slotReused(t *testing.T) *rig {
	r := newThreeNodeRig(t, nil)
	r.nodes["a"].index.pause.Store(int64(50 * time.Millisecond))
	r.nodes["b"].index.pause.Store(int64(50 * time.Millisecond))
	_, slot := r.slot("0")
	time.AfterFunc(10*time.Millisecond, func() {
		res := r.apply(state.Command{Unregister: &state.Unregister{Unregistration: catalog.Unregistration{Worker: "0", Model: "m"}}})
		for name, n := range r.nodes {
			if err := n.index.Purge(t.Context(), 1, slot); err != nil {
				t.Error(err)
			}
			r.apply(state.Command{Purged: &state.Purged{Member: name, Slot: res.Retired[0]}})
		}
		r.register("next")
		if _, again := r.slot("next"); again != slot {
			t.Errorf("slot %d was not used again, but %d", slot, again)
		}
	})
	got := r.query("c", 1)
	if d, ok := got.depth["next"]; ok {
		r.fail("the next holder of the slot is credited with %d blocks", d)
	}
	if got.depth["1"] != 3 {
		r.fail("%+v", got)
	}
	return r
}
