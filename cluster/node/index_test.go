package node

import (
	"strconv"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// --numa-node and --cpus reach the lanes; without them no core is chosen.
func TestLanesArePinnedOnlyWhenConfigured(t *testing.T) {
	lane := func(cfg IndexConfig) indexer.LaneStats {
		cfg.Lanes = 1
		x, err := newIndex(Config{Index: cfg}, nil)
		if err != nil {
			t.Fatalf("%+v: %v", cfg, err)
		}
		defer x.Close()
		return x.Stats().Lanes[0]
	}
	if cpu := lane(IndexConfig{NUMANode: -1}).CPU; cpu != -1 {
		t.Errorf("not told: pinned to core %d", cpu)
	}
	if cpu := lane(IndexConfig{NUMANode: -1, CPUs: autoCPUs}).CPU; cpu < 0 {
		t.Error("--cpus auto: not pinned")
	}
	cpu := lane(IndexConfig{NUMANode: 0}).CPU
	if cpu < 0 {
		t.Fatal("a NUMA node was given: not pinned")
	}
	if got := lane(IndexConfig{NUMANode: -1, CPUs: strconv.Itoa(cpu)}).CPU; got != cpu {
		t.Errorf("core %d was given: pinned to %d", cpu, got)
	}
}
