package sim

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// Every node applies every log entry, and every engine marks every partition, so these clusters have few of either
// engines or partitions. They skip the aftermath, which would add an engine for each node.
func TestSixtyFourNodes(t *testing.T) {
	testtier.Long.Require(t)
	for name, cfg := range map[string]Config{
		"whole":   {Engines: 3, Partitions: 256},
		"striped": {Engines: 32, Partitions: 1, Stripes: true, BusyClients: true},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.Seed = 1
			cfg.Nodes = 64
			cfg.Replicas = 2
			cfg.Tree = true
			cfg.Log = testLog()
			inWorld(t, cfg, true, func(w *world) {
				for i, kind := range []string{"calm", "hand over", "kill", "return", "pause", "join"} {
					w.do(&Step{Kind: kind, A: 7 * i, B: i, For: 2 * detect, Seed: uint64(i)})
				}
				if w.tally.checked.Load() == 0 || cfg.BusyClients && w.tally.tops[anyTime].Load() == 0 {
					w.fail("%d responses were checked, and none from tops", w.tally.checked.Load())
				}
			})
		})
	}
}
