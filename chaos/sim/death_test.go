package sim

import (
	"context"
	"testing"
	"time"
)

// Promise 5: a second after a death is detected, every response is complete again, so failover
// waits for no timeout. Each node is killed in turn, which includes the leader and the ingest nodes.
func TestResponsesAreCompleteSoonAfterADeath(t *testing.T) {
	t.Parallel()
	const nodes = 3
	for i := range nodes {
		inWorld(t, Config{Seed: 1, Nodes: nodes, Engines: 3, Partitions: 4, Replicas: 2}, false, func(w *world) {
			w.nodes[i].kill()
			w.traffic(detect + time.Second)
			for _, n := range w.up() {
				for _, p := range w.prompts[:numPrompts] {
					if a, err := n.ask(context.Background(), p); err != nil || a.Partial || a.Stale {
						w.fail("after the death of %s, %s responded %+v, %v", w.nodes[i].name, n.name, a.Completeness, err)
					}
				}
			}
		})
	}
}

// A node that has not been probed for readiness yet must not mistake a lost quorum for its own start.
func TestFirstProbeAfterQuorumLoss(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 2, Partitions: 4, Replicas: 2}, false, func(w *world) {
		w.nodes[1].kill()
		w.nodes[2].kill()
		w.traffic(3 * tServe)
		if ok, reason, detail := w.nodes[0].member.Ready(); !ok {
			w.fail("not ready: %s, %s", reason, detail)
		}
	})
}
