package ingest

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

func TestOnlyAnUnexplainedGapShowsChunks(t *testing.T) {
	now := time.Now()
	store := func(c *sparseChunks, tier indexer.Tier, hashOnly bool, hashes ...uint64) {
		c.observe(&event.Event{Tier: tier, Placeholder: hashOnly, Hashes: hashes}, len(hashes), now)
	}
	for name, x := range map[string]struct {
		meanwhile func(*sparseChunks)
		want      bool
	}{
		"the block is skipped":     {func(*sparseChunks) {}, true},
		"another block is removed": {func(c *sparseChunks) { c.exclude([]uint64{9}) }, true},
		"it is removed":            {func(c *sparseChunks) { c.exclude([]uint64{2}) }, false},
		"it is stored with tokens": {func(c *sparseChunks) { store(c, indexer.Host, false, 2) }, false},
	} {
		var c sparseChunks
		store(&c, indexer.Host, true, 9)
		store(&c, indexer.Device, false, 1, 2, 3)
		x.meanwhile(&c)
		store(&c, indexer.Host, true, 1, 3)
		store(&c, indexer.Device, false, 4)
		if c.found != x.want {
			t.Errorf("%s: found %t", name, c.found)
		}
	}
}
