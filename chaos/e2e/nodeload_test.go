package e2e

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// One stream keeps its ingest node's loop busy, because each write to the index is slow. Both nodes report that.
func TestAlertsOfABusyNode(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const writeTime = 10 * time.Millisecond
	var slow atomic.Bool
	urls := startNodes(t, 2, func(c *node.Config) {
		c.WrapIndex = func(x indexer.Index) indexer.Index {
			return &brokenIndex{Index: x, write: func(w indexer.Writer, f indexer.Frame) error {
				if slow.Load() {
					time.Sleep(writeTime)
				}
				return w.Write(f)
			}}
		}
	})
	fired := expectAlerts(t, urls, "KVClusterNearlyFull", "KVClusterEventsOutOfBalance")
	e := newManualEngine(t, newSockets(t), urls[0], "m", 1, nil)
	slow.Store(true)
	defer slow.Store(false)
	began, sent := time.Now(), 0
	publish := func() {
		for ; sent < int(time.Since(began)/writeTime); sent++ {
			prompt := makePrompt(1, 0, 1, 0)
			prompt[0] = uint32(sent)
			e.store(prompt, 0, 1, indexer.Device)
			e.send()
		}
	}
	fired(publish)
	for _, url := range urls {
		await(t, time.Minute, func() string {
			publish()
			var s api.Status
			call(t, "GET", url+"/status", nil, &s)
			if !slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == "nearly_full" }) || s.Cluster.EventBalance < 1.5 {
				return fmt.Sprintf("%s has an event balance of %v and the problems %+v", url, s.Cluster.EventBalance, s.Problems)
			}
			return ""
		})
	}
}
