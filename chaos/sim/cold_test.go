package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// All nodes are killed or stopped at once and then restart. Incarnations that the snapshots and the engines'
// replay can prove continue, and a damaged snapshot is rejected.
func TestAllDown(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	var total Counts
	for seed := range uint64(4) {
		all := "kill all"
		if seed%2 == 0 {
			all = "stop all"
		}
		r := run(t, Config{Seed: seed, Nodes: 3, Engines: 2, Partitions: 4, Replicas: 2, SnapshotEvery: time.Second}, []Step{
			{"calm", 0, 0, 4 * time.Second, seed}, {all, 1, int(seed), 4 * time.Second, seed + 100},
			{"kill", 0, 0, 0, seed}, {"damage snapshot", 0, int(seed), 0, seed}, {"return", 0, 0, time.Second, seed},
		})
		for _, f := range r.Failures {
			t.Errorf("seed %d: %s", seed, f)
		}
		total.Add(r.Counts)
	}
	if total.Survived == 0 || total.Refused == 0 {
		t.Errorf("nothing went on, or nothing was refused: %+v", total)
	}
}

// Under a memory limit, all owners hold the same blocks and no score is too high.
func TestMemoryLimit(t *testing.T) {
	testtier.System.Require(t)
	for seed := range uint64(2) {
		r := run(t, Config{Seed: seed, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Headroom: 30}, []Step{
			{"calm", 0, 0, 3 * time.Second, seed}, {"move", 1, 1, 3 * time.Second, seed}, {"kill", 1, 0, 3 * time.Second, seed},
		})
		for _, f := range r.Failures {
			t.Errorf("seed %d: %s", seed, f)
		}
		if r.Counts.Shed == 0 {
			t.Errorf("seed %d: nothing was dropped: %+v", seed, r.Counts)
		}
	}
}
