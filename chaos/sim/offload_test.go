package sim

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// evictAnOffloadInItsBatch lets one batch offload a block, evict it from the host, and remove it from the device.
func evictAnOffloadInItsBatch(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 1, Engines: 1, Partitions: 2, Replicas: 1, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		e, p := w.engines[0], w.prompts[0]
		root, leaf := p.engines[:1], p.engines[1:2]
		e.clear()
		e.store(p, 0, 2, indexer.Device)
		e.send()

		e.remove(indexer.Device, leaf...) // only the offloads after a device removal are anticipated
		e.add(encode.Event{Kind: eventengine.Stored, Hashes: root, Medium: e.format.Medium(indexer.Host), Group: -1},
			model.Event{Kind: model.Stored, Tier: int(indexer.Host), Engines: root, Placeholder: true})
		e.remove(indexer.Host, root...)
		e.remove(indexer.Device, root...)
		e.send()
	})
}

func TestEvictedOffloadStaysEvicted(t *testing.T) {
	t.Parallel()
	for _, f := range evictAnOffloadInItsBatch(t, 1) {
		t.Error(f)
	}
}
