package sim

import (
	"testing"
	"time"
)

func TestLostProbesOfAFullClusterAreNoDeath(t *testing.T) {
	t.Parallel()
	for _, f := range loseProbes(t, 1) {
		t.Error(f)
	}
}

// loseProbes drops a node's gossip while all nodes are congested. It must count as alive while its links carry messages,
// and its death must be detected as soon as ever.
func loseProbes(t *testing.T, seed uint64) (failures []string) {
	cfg := Config{Seed: seed, Nodes: 3, Engines: 6, Partitions: 4, Replicas: 2, Bandwidth: 20 * engineRate, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		observer := w.named(leader(w))
		victim := w.named(follower(w))
		for _, n := range w.nodes {
			n.setBandwidth(3 * engineRate / 2)
		}
		w.traffic(3 * time.Second)
		w.net.isolate(victim.name, planeGossip)
		w.changed()
		w.traffic(2 * detect)
		if !observer.member.Alive(victim.name) {
			w.fail("%s still sends, but counts as dead", victim.name)
		}
		victim.kill()
		w.traffic(2 * detect)
		if observer.member.Alive(victim.name) {
			w.fail("%s is dead, but counts as alive", victim.name)
		}
	})
}
