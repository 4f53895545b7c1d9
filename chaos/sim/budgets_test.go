package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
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
