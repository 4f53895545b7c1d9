package sim

import (
	"context"
	"slices"
	"testing"
)

// When every disk is full, no node serves better than another, so all stay ready.
func TestAllDisksFull(t *testing.T) {
	inWorld(t, Config{Seed: 3, Nodes: 3, Engines: 2, Partitions: 4, Replicas: 2}, false, func(w *world) {
		first := slices.Index(w.nodes, w.named(leader(w)))
		w.fullDisk(&Step{A: first})
		w.fullDisk(&Step{A: first + 1})
		w.client(&Step{})
		w.traffic(2 * tServe) // the third node is elected, and can commit nothing
		w.fullDisk(&Step{A: first + 2})
		for range 4 {
			for _, n := range w.nodes {
				if ok, reason, _ := n.member.Ready(); !ok {
					w.fail("%s is not ready: %s", n.name, reason)
				}
				if a, err := n.ask(context.Background(), w.prompts[0]); err != nil || !a.Stale {
					w.fail("%s responded %+v, %v", n.name, a.Completeness, err)
				}
			}
			w.traffic(tServe / 2)
		}
	})
}
