package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The limit of the aftermath is at most three times what a cluster needs that never had a fault.
func TestAftermathWithoutFaults(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	var total Counts
	for nodes := 1; nodes <= maxNodes; nodes++ {
		cfg := Config{Seed: uint64(nodes), Nodes: nodes, Engines: 2, Partitions: 8, Replicas: 2}
		total.Add(mustPass(t, cfg, []Step{{Kind: "calm", For: time.Second, Seed: cfg.Seed}}))
	}
	if shareWithin > 3*total.LongestJoin {
		t.Errorf("a node gets its share within %v, so lower the limit of %v", total.LongestJoin, shareWithin)
	}
}

// starvedCluster returns a schedule in which all nodes lack CPU, and one of them fails to connect to its engines meanwhile.
func starvedCluster(seed uint64, _ int) (Config, []Step) {
	cfg := Config{Seed: seed, Nodes: 3, Engines: 4, Partitions: 4, Replicas: 2, Bandwidth: 100 * engineRate, SlowVoters: true}
	return cfg, []Step{
		{Kind: "calm", For: time.Second, Seed: seed},
		{Kind: "starve", A: 0},
		{Kind: "starve", A: 1},
		{Kind: "starve", A: 2},
		{Kind: "cut engines", A: int(seed), For: 6 * time.Second, Seed: seed},
	}
}

func TestJoinAfterAllNodesLackedCPU(t *testing.T) {
	t.Parallel()
	cfg, steps := starvedCluster(1, 0)
	mustPass(t, cfg, steps)
}

// A node that cannot reach the engines keeps no stream from a new node, and regains its own share once it can.
func TestJoinAfterANodeCouldNotReachTheEngines(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 8, Partitions: 4, Replicas: 2, Log: testLog()}, false, func(w *world) {
		victim := w.nodes[1]
		w.cutEngines(&Step{A: 1})
		w.traffic(4 * time.Second)
		for _, a := range w.view().AllAssignments() {
			if a.Node == victim.name {
				w.fail("%s keeps a stream that it cannot reach", victim.name)
			}
		}
		w.joinForShare()
		w.healAll()
		w.joinForShare()
		w.requireShare(victim)
	})
}
