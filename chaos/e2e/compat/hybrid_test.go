package compat

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/transport"
)

// Since 6b2f82d, fixtures have a worker with a sliding-window group, whose counts are ledger records.
// It holds hybridBlocks of prompt 0. The window group holds one more, which takes a record of format 2 before protocol 13.
const (
	hybridWorker = "hybrid" // also its model
	hybridBlocks = 4
)

func (c *cluster) fullAttentionEviction(block int) []byte {
	return c.payload(encode.Event{Kind: event.Removed, Medium: "GPU", Hashes: []uint64{engineHash(0, block)}})
}

func (c *cluster) awaitHybridScore(worker string, blocks int) {
	c.t.Helper()
	want := fmt.Sprintf(`{%q:{"0":%d}}`, worker, blocks*blockSize)
	for node := range c.nodes {
		eventually(c.t, time.Minute, func() error {
			body := c.ok(node, `POST /query {"model_name":"`+worker+`","token_ids":`+jsonText(tokens(0, 0, 8))+`}`).(map[string]any)
			if jsonText(body["scores"]) != want {
				return fmt.Errorf("node %d: got %v, want scores %s", node+1, body, want)
			}
			return nil
		})
	}
}

// checkLedger expects the restored records to be inherited. A node that cannot read one clears the worker.
func (c *cluster) checkLedger(e transport.Publisher) {
	c.awaitHybridScore(hybridWorker, hybridBlocks)
	must(c.t, e.Publish("", lastSequence+1, c.fullAttentionEviction(hybridBlocks-1)))
	c.awaitHybridScore(hybridWorker, hybridBlocks-1)
}
