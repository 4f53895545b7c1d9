package sim

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestSmallNodes(t *testing.T) { schedules(t, smallNodes, flagSchedules()/6) }

// drainBesideSmallNodes returns a schedule in which a node with last replicas stops, and only one of the others has room.
func drainBesideSmallNodes(seed uint64, _ int) (Config, []Step) {
	cfg := Config{Seed: seed, Nodes: 2, Engines: 2, Partitions: 8, Replicas: 1, Steady: true, Budgets: []int{200, 200, 20, 20}}
	return cfg, []Step{
		{Kind: "calm", For: 2 * time.Second, Seed: seed},
		{Kind: "join"},
		{Kind: "join", For: 3 * time.Second, Seed: seed},
		{Kind: "stop", A: int(seed % 2), For: 2 * time.Second, Seed: seed},
	}
}

func TestDrainOverfillsNoNode(t *testing.T) {
	t.Parallel()
	cfg, steps := drainBesideSmallNodes(1, 0)
	mustPass(t, cfg, steps)
}

// The caches outgrow unequal budgets while a machine with two nodes dies.
func TestBudgetsFillUp(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	cfg := Config{Seed: 1, Nodes: 4, Machines: "aabc", Engines: 3, Partitions: 4, Replicas: 2, Tree: true, Lanes: 2, Budgets: []int{30, 90, 50, 70}}
	counts := mustPass(t, cfg, []Step{
		{Kind: "calm", For: 4 * time.Second, Seed: 1},
		{Kind: "kill machine", For: 2 * grace, Seed: 2},
	})
	if counts.Shed == 0 {
		t.Errorf("nothing was dropped: %+v", counts)
	}
}

// A small node becomes the leader while one owner of most partitions is gone and the other is paused. It must not
// take those partitions for empty.
func TestUnmeasuredPartitionsOverfillNoNode(t *testing.T) {
	t.Parallel()
	cfg := Config{Seed: 77, Nodes: 2, Engines: 2, Partitions: 8, Replicas: 2, Steady: true, Budgets: []int{230, 210, 36}}
	mustPass(t, cfg, []Step{
		{"calm", 0, 0, 2000 * time.Millisecond, 0x4d},
		{"join", 0, 0, 605 * time.Millisecond, 0x4d},
		{"cut links", 160, 455, 4061 * time.Millisecond, 0xce2a5de16d60a9e9},
		{"stop", 220, 510, 73 * time.Millisecond, 0x53f2222d18c57dbb},
		{"pause", 676, 749, 6000 * time.Millisecond, 0x5ae417f5dc38aee6},
	})
}

// leaverSeemsDead returns a schedule in which a node leaves with last replicas, which do not fit into the small leader.
// The leader is then cut off for less than the grace period, and takes that node for dead.
func leaverSeemsDead(seed uint64, _ int) (Config, []Step) {
	cfg := Config{Seed: seed, Nodes: 2, Engines: 2, Partitions: 8, Replicas: 2, Steady: true, Budgets: []int{148, 150, 38}}
	return cfg, []Step{
		{"join", 0, 0, 252 * time.Millisecond, 0x6f63a4},
		{"leave", 601, 680, 789 * time.Millisecond, 0xd3c1226e9d9aac3b},
		{"leave", 874, 409, 5832 * time.Millisecond, 0xbcd4029e7b193e91},
		{"pause", 503, 47, 41 * time.Millisecond, 0x8f6300a8c8e53ee3},
		{"stop", 710, 259, 5747 * time.Millisecond, 0xe209e08f8403fe58},
	}
}

func TestOwnerThatSeemsDeadShrinksNoPartition(t *testing.T) {
	t.Parallel()
	cfg, steps := leaverSeemsDead(1, 0)
	mustPass(t, cfg, steps)
}

// outOfSyncOwnerReportsAlone returns a schedule in which an owner that lacks a worker returns while the other owner stops.
func outOfSyncOwnerReportsAlone(seed uint64, _ int) (Config, []Step) {
	cfg, steps := smallNodes(138, 0)
	cfg.Seed += (seed - 1) * 1000 // for other interleavings
	return cfg, steps
}

func TestOutOfSyncOwnerShrinksNoPartition(t *testing.T) {
	t.Parallel()
	cfg, steps := outOfSyncOwnerReportsAlone(1, 0)
	mustPass(t, cfg, steps)
}

// steadyBlocks is what one engine holds with Config.Steady and eight partitions.
const steadyBlocks = steadyCache + 8

// leaveUnderANewLeader lets a member leave whose replicas lack the only worker. The other owner of some of its
// partitions is the paused leader, so the new leader has never seen their sizes. A small node has just joined.
func leaveUnderANewLeader(t *testing.T, seed uint64) []string {
	return goOutOfSync(t, seed, false, requestLeave)
}

// leaveUnderAFormerLeader is the same, but the new leader has measured the partitions long ago, when they were empty.
func leaveUnderAFormerLeader(t *testing.T, seed uint64) []string {
	return goOutOfSync(t, seed, true, requestLeave)
}

// stopUnderANewLeader is leaveUnderANewLeader with a shutdown, which cannot wait for the paused owner.
func stopUnderANewLeader(t *testing.T, seed uint64) []string {
	return goOutOfSync(t, seed, false, func(_ *world, n *node) { n.shutDown() })
}

func goOutOfSync(t *testing.T, seed uint64, measuredBefore bool, depart func(*world, *node)) []string {
	const large, small, pausedFor = 2 * steadyBlocks, steadyBlocks / 5, 8 * time.Second
	cfg := Config{
		Seed: seed, Nodes: 3, Engines: 1, Partitions: 8, Replicas: 2, Steady: true, Grace: time.Minute,
		Budgets: []int{large, large, large, small}, Log: testLog(),
	}
	return failuresOf(t, cfg, false, func(w *world) {
		e, former := w.engines[0], w.named(leader(w))
		followers := w.which(func(n *node) bool { return n != former })
		lacking, ingesting := followers[0], followers[1]
		w.proposeAtLeader(state.Command{Assign: &state.Assign{Source: sourceOf(w.view(), e), Node: ingesting.name}})
		w.traffic(recovers)
		e.clear()
		e.send()
		w.tick(time.Second)
		for _, n := range followers {
			if measuredBefore {
				n.member.FreshSizes(context.Background(), 0)
			}
		}

		// The engine stores its blocks again, and the cut outlasts the session that would resend them.
		w.net.setCut(ingesting.name, lacking.name, planeLinks)
		w.changed()
		w.traffic(time.Second)
		w.tick(lastReplicaFor)

		w.net.setCut(ingesting.name, lacking.name, 0)
		w.pauseFor(former, pausedFor)
		w.traffic(2 * time.Second)
		w.join(nil)
		w.traffic(time.Second)
		depart(w, lacking)
		w.traffic(pausedFor + 2*time.Second)
	})
}

func TestNewLeaderWaitsForAnOwnerThatIsInSync(t *testing.T) {
	t.Parallel()
	for _, f := range leaveUnderANewLeader(t, 1) {
		t.Error(f)
	}
}

func TestNewLeaderDistrustsItsOldMeasurement(t *testing.T) {
	t.Parallel()
	for _, f := range leaveUnderAFormerLeader(t, 1) {
		t.Error(f)
	}
}

func TestCopyOfUnknownSizeOverfillsNoNode(t *testing.T) {
	t.Parallel()
	for _, f := range stopUnderANewLeader(t, 1) {
		t.Error(f)
	}
}

// leaveAfterAShortAbsence lets a member leave as soon as a small one has returned. That one has room for all
// partitions, but not beside its former replicas, which it frees a second later.
func leaveAfterAShortAbsence(t *testing.T, seed uint64) []string {
	const large, small, pausedFor = 2 * steadyBlocks, steadyBlocks * 6 / 5, 2 * grace
	cfg := Config{
		Seed: seed, Nodes: 3, Engines: 1, Partitions: 8, Replicas: 2, Steady: true, Slow: true,
		Budgets: []int{large, large, small}, Log: testLog(),
	}
	return failuresOf(t, cfg, false, func(w *world) {
		returning := w.nodes[2]
		w.traffic(3 * time.Second)
		w.pauseFor(returning, pausedFor)
		returning.stalled.Store(time.Now().Add(pausedFor + time.Second).UnixNano())
		w.traffic(pausedFor)
		w.named(leader(w)).member.FreshSizes(context.Background(), 0) // as for a status request
		w.leave(&Step{A: 1})
		w.within(10*time.Second, func() string {
			v := w.committed.latest
			if p := slices.IndexFunc(v.Owners, func(owners []state.Owner) bool { return len(owners) < 2 }); p >= 0 {
				w.fail("the leave has dropped a replica: partition %d has the owners %v", p, v.Owners[p])
			}
			if len(v.Members) > 2 {
				return "the leave has not ended"
			}
			return ""
		})
	})
}

func TestLeaveAfterAShortAbsenceDropsNoReplica(t *testing.T) {
	t.Parallel()
	for _, f := range leaveAfterAShortAbsence(t, 1) {
		t.Error(f)
	}
}
