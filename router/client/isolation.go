package client

import (
	"context"
	"net/http"
	"time"
)

// checkEvery is both the minimum time between two checks and the timeout of each probe.
const checkEvery = time.Second

// avoidIsolated reacts to a partial or stale response of a node. If that node is isolated and
// another is healthy, later calls go to the other. The check runs in the background, because
// the other nodes may be dead and a marked response is better than a late one.
func (c *Client) avoidIsolated(at uint32, response http.Header) {
	marked := response.Get("X-Kvcluster-Stale") != "" || response.Get("X-Kvcluster-Partial") != ""
	if !marked || len(c.bases) < 2 || !c.checking.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer time.AfterFunc(checkEvery, func() { c.checking.Store(false) })
		n := uint32(len(c.bases))
		for i := range n {
			if next := (at + i) % n; c.hasQuorum(next) {
				c.at.CompareAndSwap(at, next)
				return
			}
		}
	}()
}

// hasQuorum reports whether a node is ready and part of a quorum.
func (c *Client) hasQuorum(at uint32) bool {
	ctx, cancel := context.WithTimeout(context.Background(), checkEvery)
	defer cancel()
	return c.once(ctx, at, call{method: http.MethodGet, path: "/ready?check=quorum"}, nil) == nil
}
