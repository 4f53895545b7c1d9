package ingest

import (
	"math/bits"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// vLLM's offloading in chunks names only the last block of each chunk, unless its events describe themselves. Such
// events look like those of single blocks. Only the blocks that one of them skips show the chunks.

const (
	// sampleBlocks is the most blocks of a sample, and minSample the fewest that can show a gap.
	sampleBlocks, minSample = 64, 3
	// sampleLifetime is how long a sample waits for its offload. vLLM starts that with its next step, and a long
	// step takes seconds. A shorter wait would only lose samples, and a longer one delay the finding.
	sampleLifetime = 5 * time.Second
)

// sparseChunks watches how a lower tier that sends only hashes offloads a sample of new device blocks.
type sparseChunks struct {
	found    bool
	hashOnly bool     // a lower tier has sent such a store
	sample   []uint64 // consecutive blocks that were in no tier before
	named    uint64   // a bit for each of them that the tier has stored
	taken    time.Time
}

// observe follows a store of the indexed group, which has mapped a number of new blocks.
func (c *sparseChunks) observe(ev *event.Event, mapped int, now time.Time) {
	lower := ev.Tier != indexer.Device
	switch {
	case lower && ev.Placeholder && !c.found:
		c.hashOnly = true
		for _, h := range ev.Hashes {
			if i := slices.Index(c.sample, h); i >= 0 {
				c.named |= 1 << i
			}
		}
	case lower:
		c.exclude(ev.Hashes)
	case !c.hashOnly || c.found:
	case c.named != 0 && c.gap():
		c.found = true
	case mapped == len(ev.Hashes) && mapped >= minSample && (c.named != 0 || now.Sub(c.taken) > sampleLifetime):
		c.sample = append(c.sample[:0], ev.Hashes[:min(mapped, sampleBlocks)]...)
		c.named = 0
		c.taken = now
	}
}

// exclude drops the sample if it has one of the blocks. They were removed, or stored with their tokens, so the tier
// may skip them without any chunks.
func (c *sparseChunks) exclude(hashes []uint64) {
	sampled := func(h uint64) bool { return slices.Contains(c.sample, h) }
	if len(c.sample) > 0 && slices.ContainsFunc(hashes, sampled) {
		c.sample = c.sample[:0]
		c.named = 0
	}
}

// gap reports whether a block between two offloaded ones is not offloaded. The device's next store is late enough to
// ask, because a connector publishes all blocks of a transfer together.
func (c *sparseChunks) gap() bool {
	first := c.named >> bits.TrailingZeros64(c.named)
	return first&(first+1) != 0
}
