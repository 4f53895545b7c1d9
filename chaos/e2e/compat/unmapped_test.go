package compat

import (
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/transport"
)

// Since 24649df, fixtures have a worker with two window groups that outlive the last of its unmappedBlocks.
// One group has twice the block size, so the ledger has records of formats 0 and 1 without their block.
const (
	unmappedWorker = "unmapped" // also its model
	unmappedBlocks = 6
)

func fullAttentionStore(prompt, from, to int) encode.Event {
	e := stored(prompt, from, to, "GPU")
	e.Group = 0
	e.SpecKind = "full_attention"
	return e
}

// windowStore stores blocks in a sliding-window group, each of whose own blocks covers span of them.
func windowStore(prompt, blocks, span int) encode.Event {
	e := stored(prompt, 0, blocks, "GPU")
	e.Group = int64(span)
	e.SpecKind = "sliding_window"
	e.SlidingWindow = 2 * blockSize
	e.BlockSize = uint32(span * blockSize)
	e.Hashes = nil
	for b := span - 1; b < blocks; b += span {
		e.Hashes = append(e.Hashes, engineHash(prompt, b))
	}
	return e
}

// checkUnmappedRecords stores the evicted block again. It counts only if the records of both windows were inherited.
func (c *cluster) checkUnmappedRecords(e transport.Publisher) {
	c.awaitHybridScore(unmappedWorker, unmappedBlocks-2)
	// A restarted node claims no checkpoint until a batch names the groups, which another prompt does.
	batch := c.payload(fullAttentionStore(1, 0, 2), windowStore(1, 2, 1), windowStore(1, 2, 2),
		fullAttentionStore(0, unmappedBlocks-1, unmappedBlocks))
	must(c.t, e.Publish("", lastSequence+1, batch))
	c.awaitHybridScore(unmappedWorker, unmappedBlocks)
}
