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
		at, victim, incarnations := w.named(leader(w)), w.named(follower(w)), w.counts.Incarnations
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
		if w.counts.Incarnations != incarnations {
			w.fail("%d workers were cleared", w.counts.Incarnations-incarnations)
		}
	})
}

// An owner that is paused throughout a handover may read the outgoing node's replicas when it resumes (rule H3).
// Neither the successor nor the markers may have acknowledged a later batch by then.
func TestHandoverPastAPausedOwner(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for seed := range seeds(5) {
		cfg := Config{Seed: seed + 1, Nodes: 4, Engines: 1, Partitions: 8, Replicas: 2, Log: testLog()}
		inWorld(t, cfg, false, func(w *world) {
			w.traffic(grace)
			e, source := w.engines[0], w.view().Catalog.Sources()[0].ID
			from := w.view().Assignment(source)
			others := w.which(func(n *node) bool { return n.name != from.Node && n.name != leader(w) })
			paused, successor := others[0], others[1]

			const pause = 3500 * time.Millisecond
			resumes := time.Now().Add(pause)
			w.net.pause(paused.name, resumes)
			w.changed()
			time.AfterFunc(pause, w.changedLater)
			w.proposeAtLeader(state.Command{Handover: &state.AdvanceHandover{Source: source, AssignmentEpoch: from.AssignmentEpoch, Step: state.HandoverOffer, To: successor.name}})

			for !successor.member.Node().View().Assignment(source).Handover.Released() {
				if time.Now().After(resumes) {
					w.fail("the stream is not released")
					return
				}
				w.tick(time.Millisecond)
			}
			for _, a := range w.nodes { // without Raft, the handover cannot end
				for _, b := range w.nodes {
					w.net.setCut(a.name, b.name, planeRaft)
				}
			}
			w.changed()
			atRelease := e.last()
			e.addMarkers()
			e.send()
			for time.Now().Before(resumes) && !w.failed() {
				if acked := e.acked().state; acked > atRelease {
					w.fail("state %d is acknowledged, but %s may still read state %d", acked, paused.name, atRelease)
				}
				w.tick(50 * time.Millisecond)
			}
		})
	}
}
