package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The next ingest node of a Dynamo worker asks once for the blocks that its predecessor has dropped.
func TestDroppedBlocksReturn(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for name, end := range map[string]func(*world, *node){
		"failover": func(_ *world, n *node) { n.kill() },
		"handover": func(_ *world, n *node) { n.shutDown() },
		"snapshots": func(w *world, _ *node) {
			for _, n := range w.nodes {
				n.kill()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Dynamo: true, SnapshotEvery: time.Second}, false, func(w *world) {
				e := w.engines[0]
				w.traffic(3 * time.Second)
				w.tick(time.Second)
				ingest, _ := w.ingestNodeOf(w.view(), e)
				dumps := e.dynamo.Dumps()
				before, _ := incarnationIn(w.view(), e.id)
				w.memoryLimit.exceeded.Store(new("the test drops blocks"))
				go w.named(ingest).halveCaches()
				w.tick(3 * time.Second)
				if w.shedOf(e) == 0 {
					w.fail("nothing was dropped")
				}
				end(w, w.named(ingest))
				w.tick(10 * time.Second)
				w.revive()
				w.within(time.Minute, func() string {
					if w.view() == nil {
						return "no node has a view"
					}
					if after, _ := incarnationIn(w.view(), e.id); after.id != before.id || e.dynamo.Dumps() != dumps+1 {
						return fmt.Sprintf("%d further dumps, and incarnation %d after %d", e.dynamo.Dumps()-dumps, after.id, before.id)
					}
					return w.convergenceProblem()
				})
			})
		})
	}
}
