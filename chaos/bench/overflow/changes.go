package main

import (
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	maxFailover, maxDropping = 10 * time.Second, 30 * time.Second
	// threeHold is the fleet, in times what fits in one node, that three nodes hold with two replicas and two do not.
	threeHold = 1.2
	grace     = 15 * time.Second
)

// The formula of docs/cluster.md.
const (
	replicaBytes, streamBytes = 20, 17 // per block
	nodeBytes, workerBytes    = 100 * mib, mib / 10
	limitFactor               = 1.5
	maxSizingError            = 0.2
)

// nodeMemory predicts the RSS of one node.
func nodeMemory(fleet pacedfleet.Config, nodes int) float64 {
	blocks := fleet.Workers * (fleet.Capacity + fleet.HostCapacity)
	return float64(blocks*(driver.DefaultReplicas*replicaBytes+streamBytes)/nodes + nodeBytes + fleet.Workers*workerBytes)
}

// repair kills one of three nodes whose share the others cannot hold, and then adds two.
func (t *trial) repair() {
	t.loadTimesFit(3, threeHold, fmt.Sprint("--grace=", grace))
	t.play(t.overflowTraffic(), after(grace))
	t.awaitBalance()
	t.findExactWithin("load", time.Now(), maxRefill)
	t.findProblem("no_spare_room")
	before := t.dropped(t.cluster.Node(0), t.cluster.Node(2))
	t.kill(1)
	t.findExactWithin("kill", time.Now(), maxFailover)
	t.play(t.overflowTraffic(), after(2*grace))
	t.findProblem("no_room")
	t.startTogether(1, 3)
	t.awaitBalance()
	t.findExact()
	dropped := t.dropped() - before
	t.find("dropped", dropped == 0, "%.0f blocks from the kill until four nodes had two replicas", dropped)
}

func (t *trial) findProblem(kind string) {
	problems := t.first().Status().Problems
	t.find("status", slices.ContainsFunc(problems, func(p api.Problem) bool { return p.Kind == kind }), "%s among %v", kind, problems)
}

// join adds three nodes to one that drops blocks.
func (t *trial) join() {
	t.overflow(slightOverflow, min(t.Duration, grace))
	began, lastDrop, dropped := time.Now(), time.Duration(0), 0.0
	t.startTogether(1, 2, 3)
	for time.Since(began) < maxDropping+grace {
		t.play(t.overflowTraffic(), after(2*time.Second))
		if now := t.dropped(); now > dropped {
			lastDrop, dropped = time.Since(began), now
		}
	}
	t.findExactWithin("joins", began, maxRefill)
	t.awaitBalance()
	later := t.dropped() - dropped
	t.find("dropping", lastDrop <= maxDropping && later == 0, "it ended within %.0f s of the joins; %.0f blocks were dropped later", lastDrop.Seconds(), later)
}

// restart restarts one node after another, each once all replicas are in sync.
func (t *trial) restart() {
	const (
		rest          = 15 * time.Second // in which streams return to the last node
		cacheLifetime = 30 * time.Minute // so that most prompts stay old
	)
	t.NodeFlags = append([]string{"--query-deadline=100ms"}, t.NodeFlags...) // the default, so that a waiting read scores low
	t.load(3, t.shape(t.Blocks))
	t.awaitBalance()
	t.findExact()
	var restarted atomic.Bool
	t.Go(func() {
		t.Sleep(driver.StaleBound)
		for i := range 3 {
			n := t.cluster.Retire(i)
			t.save(n)
			t.logf("restarting %s", n.Name)
			t.cluster.Terminate(n)
			t.cluster.StartNode(i)
			t.awaitBalance()
		}
		t.Sleep(rest)
		restarted.Store(true)
	})
	began := time.Now()
	s := t.play(traffic{blocks: float64(t.Blocks) / cacheLifetime.Seconds(), queries: 100, oldPrompts: true}, restarted.Load)
	t.find("old", s.all.exactPercent() == 100, "%d of %d old prompts scored low in %.0f s, %d of them marked", s.all.low, s.all.asked, time.Since(began).Seconds(), s.all.lowMarked)
	t.findExact()
}

// sized gives a cluster the budget of the formula, compares its memory with the prediction, and kills a node.
// hostTier is the size of the workers' host tier over that of their device.
func (t *trial) sized(nodes, hostTier int) {
	fleet := t.shape(t.Blocks / max(1, hostTier))
	fleet.HostCapacity = hostTier * fleet.Capacity
	t.Budget = int(limitFactor*nodeMemory(fleet, nodes-1)) / mib * mib
	t.NodeFlags = append([]string{fmt.Sprint("--grace=", grace)}, t.NodeFlags...)
	t.load(nodes, fleet)
	l := traffic{blocks: float64(t.Blocks) / (10 * time.Minute).Seconds(), queries: 10}
	t.play(l, after(2*grace))
	t.awaitBalance()
	t.findExact()
	rss, predicted := t.cluster.Memory("VmRSS")/float64(nodes), nodeMemory(fleet, nodes)
	t.find("formula", math.Abs(predicted/rss-1) <= maxSizingError, "%.0f MiB per node are predicted, and %.0f MiB are used", predicted/mib, rss/mib)
	before := t.dropped()
	t.kill(1)
	t.play(l, after(grace))
	bench.Check(t.first().HTTP.Delete(t, "/members/n2", nil))
	t.awaitBalance()
	t.findExact()
	now := t.dropped()
	t.find("dropped", before+now == 0, "%.0f blocks before the kill, and %.0f until the others had two replicas", before, now)
}
