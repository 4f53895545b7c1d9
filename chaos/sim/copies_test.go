package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The ingest node dies before the owners have the cursor of a root store, so its successor replays that store.
func evictAReplayedPrompt(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Hybrid: true, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		e, p := w.engines[0], w.prompts[0]
		e.clear()
		e.send()
		w.tick(2 * time.Second)
		e.store(p, 0, promptBlocks, indexer.Device)
		e.send()
		w.tick(20 * time.Millisecond)

		former, _ := w.ingestNodeOf(w.view(), e)
		w.which(func(n *node) bool { return n.name == former })[0].kill()
		w.tick(recovers)
		e.remove(indexer.Device, p.engines...)
		e.send()
		w.tick(time.Second)
		w.requireOnlyDoubts(catalog.DoubtClearedTiers, "it has stored each block once")
	})
}

func TestReplayedPromptLeavesNoDoubt(t *testing.T) {
	t.Parallel()
	for _, f := range evictAReplayedPrompt(t, 1) {
		t.Error(f)
	}
}
