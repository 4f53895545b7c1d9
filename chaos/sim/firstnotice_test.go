package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// A new process reads late replicas at once, and the next renewal of a notice may be half a second away.
func TestNewProcessKnowsBacklogsBeforeItServes(t *testing.T) {
	starts := map[string]func(w *world, behind *node) *node{
		"join": func(w *world, _ *node) *node { return w.addNode(false) },
		"restart": func(w *world, behind *node) *node {
			n := w.which(func(n *node) bool { return n != behind && n.name != leader(w) })[0]
			n.kill()
			w.within(hangFor/4, func() string { return unless(n.gone, n.name+" still runs") })
			w.restart(n)
			return n
		},
	}
	for name, start := range starts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(testtier.Long.Size(1, 10)) {
				inWorld(t, Config{Seed: 1 + seed, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Slow: true}, true, func(w *world) {
					behind := w.named(firstIngestNode(w))
					hangs["event loop"](behind)
					w.traffic(noticed)
					n := start(w, behind)
					for limit := time.Now().Add(hangFor / 2); !n.up() && time.Now().Before(limit); {
						w.tick(time.Millisecond)
					}
					if !n.up() {
						w.fail("%s does not serve", n.name)
					}
					w.requireBacklogOf(behind)
				})
			}
		})
	}
}
