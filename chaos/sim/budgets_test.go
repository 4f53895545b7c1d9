package sim

import (
	"testing"
	"time"
)

func TestSmallNodes(t *testing.T) { schedules(t, smallNodes, *flagSchedules/6) }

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
