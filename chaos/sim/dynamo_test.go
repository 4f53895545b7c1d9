package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// failoverAfterAChangeOfTiers lets a dump move the first blocks of a prompt to another tier. The stream then fails over,
// and the worker stores more blocks below the rest.
func failoverAfterAChangeOfTiers(t *testing.T, seed uint64) []string {
	const moved, held = 2, promptBlocks - 2
	from, to := indexer.Host, indexer.Device
	if seed%2 == 0 {
		from, to = to, from
	}
	cfg := Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Dynamo: true, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		e, p := w.engines[0], w.prompts[0]
		e.clear()
		e.store(p, 0, held, from)
		e.store(p, moved, held, indexer.Host)
		e.send()
		w.tick(time.Second)

		e.store(p, 0, moved, to)
		e.remove(from, p.engines[:moved]...)
		e.lose() // only a dump can show it
		e.addMarkers()
		e.send()
		w.tick(recovers)

		former, _ := w.ingestNodeOf(w.view(), e)
		successor := w.which(func(n *node) bool { return n.name != former })[0]
		w.proposeAtLeader(state.Command{Assign: &state.Assign{Source: sourceOf(w.view(), e), Node: successor.name}})
		w.tick(recovers)
		e.store(p, held, promptBlocks, indexer.Host)
		e.send()
		w.await(quietFor, func() string { return w.disparity(w.view()) })
	})
}

func TestFailoverRepairsTheHoleOfADump(t *testing.T) {
	t.Parallel()
	for seed := range uint64(2) {
		for _, f := range failoverAfterAChangeOfTiers(t, seed) {
			t.Error(f)
		}
	}
}
