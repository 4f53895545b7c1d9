package sim

import (
	"context"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// The successor of a stream cannot reach the outgoing node, which then loses Raft at some point of
// the handover. That node serves its old replicas until its lease ends (rule H3).
func TestHandoverPastAnOwnerThatIsCutOff(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, cut := range []time.Duration{2400, 3000} {
		r := run(t, Config{Seed: 503, Nodes: 4, Engines: 3, Partitions: 4, Replicas: 2}, []Step{
			{"restart ahead", 272, 375, 313 * time.Millisecond, 0x14d55a5f177b132e},
			{"cut links", 36, 641, 577 * time.Millisecond, 0xe392ede05972422b},
			{"depose", 562, 594, 3141 * time.Millisecond, 0xa279f32e4a96b9c3},
			{"heal", 340, 603, 3850 * time.Millisecond, 0xd2e0a3d2bf7ea8fe},
			{"cut links", 327, 328, cut * time.Millisecond, 0x184d45019d7ce88e},
			{"depose", 789, 266, 3793 * time.Millisecond, 0x53e75416f5ec2a54},
		})
		for _, f := range r.Failures {
			t.Errorf("links cut for %d ms: %s", cut, f)
		}
	}
}

// A full card stalls the acknowledgements to a node. Its frames still arrive, but their replicas are not current.
func TestHandoverOutlastsTheSilentLinksOfASlowNode(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 12, Partitions: 12, Replicas: 2, NoReplay: true, Log: testLog()}, false, func(w *world) {
		w.traffic(grace)
		at, victim, incarnations := w.named(leader(w)), w.named(follower(w)), w.counts.Lives
		for _, n := range w.which(func(n *node) bool { return n != at && n != victim }) {
			w.net.setCut(n.name, victim.name, planeLinks)
		}
		w.changed()
		m, _ := w.view().Member(victim.name)
		w.background(time.Second, at, func(ctx context.Context, p *process) error {
			return w.propose(ctx, p, state.Command{Quarantine: &state.SetQuarantine{Member: m.Name, Boot: m.Boot, To: state.Quarantine{Cause: "network"}}})
		}, func(err error) { w.logf("quarantine: %v", err) })
		w.traffic(5 * linkTimeout / 2)
		w.healAll()
		w.within(15*time.Second, func() string { return w.workOf(victim) })
		if w.counts.Lives != incarnations {
			w.fail("%d workers were cleared", w.counts.Lives-incarnations)
		}
	})
}
