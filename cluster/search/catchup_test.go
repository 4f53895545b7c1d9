package search

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// failOver starts a new assignment epoch for an instance's stream, and optionally a new incarnation.
func (r *rig) failOver(worker string, newIncarnation bool) (incarnation uint64) {
	v := r.state.View()
	for _, s := range v.Catalog.Sources() {
		if a := v.Assignments[s.ID]; s.Worker == worker {
			r.apply(state.Command{Assign: &state.Assign{Source: s.ID, Node: a.Node, Over: a.AssignmentEpoch}})
			incarnation = s.Ranks[0].Incarnation
		}
	}
	if newIncarnation {
		incarnation = r.apply(state.Command{NewIncarnation: &state.NewIncarnation{Worker: worker, Incarnation: incarnation}}).Index
	}
	return incarnation
}

func (r *rig) markCaughtUp(worker string, incarnation uint64) {
	r.apply(state.Command{CaughtUp: &state.CaughtUp{Worker: worker, Incarnation: incarnation}})
}

// A read that overlaps a rank's catch-up after reassignment is marked partial and does not credit the
// rank, on any node and even if the catch-up ends during the read. Later reads are unmarked.
func TestCatchingUpRankIsMarked(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		named := func(where string, got queryResult) {
			t.Helper()
			_, credited := got.depth["0"]
			if got.err != nil || !got.Partial || len(got.Missing) != 1 || !strings.Contains(got.Missing[0], "instance 0 rank 0") || credited || got.depth["1"] != 3 {
				r.fail("%s: %v %+v %v", where, got.depth, got.Completeness, got.err)
			}
		}
		r.markCaughtUp("0", r.failOver("0", false))
		r.check("caught up, with what there was", 1, r.query("c", 1))
		incarnation := r.failOver("0", false)
		for _, node := range []string{"a", "b", "c"} { // the replicas may hold blocks that the engine has evicted
			named("taken over, at "+node, r.query(node, 1))
		}
		incarnation = r.failOver("0", true)
		for n := range 6 {
			delete(r.held, heldKey{"0", n})
		}
		for _, node := range []string{"a", "b", "c"} {
			named("catching up, at "+node, r.query(node, 1))
		}
		x := r.nodes["a"].s.NewSearcher()
		defer x.Close()
		_, slot := r.slot("0")
		_, other := r.slot("1")
		for s, want := range map[indexer.Slot]bool{slot: true, other: false} {
			x.Begin(t.Context())
			states := x.Explain(r.pathQuery(1), s, nil)
			if held := states[0].Tiers != 0; held == want {
				t.Errorf("explain slot %d: %v", s, states)
			}
			if c, err := x.Completeness(); c.Partial != want || err != nil {
				t.Errorf("explain slot %d: %+v %v", s, c, err)
			}
		}
		for _, node := range []string{"a", "c"} { // the catch-up ends between the tree read and the response
			for _, owner := range []string{"a", "b"} {
				r.nodes[owner].index.pause.Store(int64(10 * time.Millisecond))
			}
			time.AfterFunc(5*time.Millisecond, func() {
				r.store("0", 1, 5)
				r.markCaughtUp("0", incarnation)
			})
			named("caught up meanwhile, at "+node, r.query(node, 1))
			for _, owner := range []string{"a", "b"} {
				r.nodes[owner].index.pause.Store(0)
			}
			r.check("caught up", 1, r.query(node, 1))
			delete(r.held, heldKey{"0", 1})
			// A new incarnation begins and catches up between the tree read and the response.
			for _, owner := range []string{"a", "b"} {
				r.nodes[owner].index.pause.Store(int64(10 * time.Millisecond))
			}
			time.AfterFunc(5*time.Millisecond, func() { r.markCaughtUp("0", r.failOver("0", true)) })
			named("all of it meanwhile, at "+node, r.query(node, 1))
			for _, owner := range []string{"a", "b"} {
				r.nodes[owner].index.pause.Store(0)
			}
			r.check("caught up again", 1, r.query(node, 1))
			incarnation = r.failOver("0", node == "c")
		}
		return r
	})
}

// A new slot has no replica until its ingest node opens one. That marks nothing while it is joining.
func TestJoiningSlotNeedsNoReplica(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r := newThreeNodeRig(t, nil)
		r.apply(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: "new", Group: testGroup, BlockSize: 16, Endpoint: "tcp://new:1", ReplayEndpoint: "tcp://new:2",
		}}})
		r.setOutOfSync(true, "new", 1, "a", "b")
		r.handOver("new", state.HandoverOffer, state.HandoverSubscribed)
		time.Sleep(time.Second)
		for _, node := range []string{"a", "b", "c"} {
			r.check("joining, at "+node, 1, r.query(node, 1))
		}
		r.apply(state.Command{Condition: &state.SetCondition{Worker: "new", Incarnation: r.incarnation("new"), Condition: catalog.Current}})
		if got := r.query("c", 1); len(got.Missing) != 2 {
			r.fail("current: missing %q, want the handover and the replica", got.Missing)
		}
		return r
	})
}
