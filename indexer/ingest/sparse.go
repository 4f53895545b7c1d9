package ingest

import (
	"math/bits"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// When vLLM offloads in chunks, its events name only the last block of each chunk, unless it is configured to send
// self-describing events. Such events look like those of single blocks, and the index then lacks the chunk's other
// blocks. The only sign is a gap: of consecutive device blocks, the lower tier announces some and skips those between
// them.

const (
	// sampleBlocks is the most blocks of a sample, and minSample the fewest that can show a gap.
	sampleBlocks, minSample = 64, 3
	// sampleLifetime is how long a sample waits for its offload. vLLM starts that with its next step, and a long
	// step takes seconds. A shorter wait would only lose samples, and a longer one delay the finding.
	sampleLifetime = 5 * time.Second
)

// sparseChunks detects such chunks. It takes a sample of consecutive new device blocks, and watches which of them a
// lower tier that sends only hashes announces.
type sparseChunks struct {
	// found is set once a sample has shown a gap.
	found    bool
	hashOnly bool     // a lower tier has sent a store without tokens
	sample   []uint64 // consecutive blocks that were in no tier before
	named    uint64   // a bit for each block of the sample that the lower tier has announced
	taken    time.Time
}

// observe follows a store of the indexed group, of which mapped blocks were new. A lower tier's store marks the blocks
// of the sample that it names. A device store checks the sample for a gap, and may become the next sample.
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

// exclude drops the sample if it contains one of the hashes. Those blocks were removed, or were offloaded with their
// tokens, so a gap at them would prove nothing.
func (c *sparseChunks) exclude(hashes []uint64) {
	sampled := func(h uint64) bool { return slices.Contains(c.sample, h) }
	if len(c.sample) > 0 && slices.ContainsFunc(hashes, sampled) {
		c.sample = c.sample[:0]
		c.named = 0
	}
}

// gap reports whether the lower tier has skipped a block of the sample between two that it has announced. By the
// device's next store the result is final, because a connector publishes all blocks of a transfer together.
func (c *sparseChunks) gap() bool {
	first := c.named >> bits.TrailingZeros64(c.named)
	return first&(first+1) != 0
}
