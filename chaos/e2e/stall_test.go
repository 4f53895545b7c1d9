package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// lacksProblem returns "" if the node's status has a problem of this kind that mentions text, else a message.
func lacksProblem(t *testing.T, url, kind, text string) string {
	var s api.Status
	status, body := call(t, "GET", url+"/status", nil, &s)
	if slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == kind && strings.Contains(p.Text, text) }) {
		return ""
	}
	return fmt.Sprintf("no problem %s with %q: HTTP %d %s", kind, text, status, body)
}

// The index of the ingest node takes no more frames, so its event loop hangs with locks held.
func TestClusterHungIndex(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	var hung atomic.Value
	released := make(chan struct{})
	release := sync.OnceFunc(func() { close(released) })
	defer release()
	urls := startNodes(t, 3, func(c *node.Config) {
		name := c.Name
		c.Partitions = 8
		c.WrapIndex = func(x indexer.Index) indexer.Index {
			return &brokenIndex{Index: x, write: func(w indexer.Writer, f indexer.Frame) error {
				if hung.Load() == name {
					<-released
				}
				return w.Write(f)
			}}
		}
	})
	e := newManualEngine(t, newSockets(t), urls[0], "m", 1, nil)
	prompt := makePrompt(1, 0, 8, 0)
	e.store(prompt, 0, 4, indexer.Device)
	e.settle(prompt)
	sources := func(url string) (byNode []int) {
		var members []api.Member
		call(t, "GET", url+"/members", nil, &members)
		for _, m := range members {
			byNode = append(byNode, m.Sources)
		}
		return byNode
	}
	at := slices.Index(sources(urls[0]), 1)
	victim, other := urls[at], urls[(at+1)%3]

	fired := expectAlerts(t, []string{victim}, "KVClusterIndexStalled")
	hung.Store(fmt.Sprint("n", at+1))
	for i := range 32 { // some of them are in the ingest node's own partitions
		e.store(makePrompt(2+i, 0, 1, 0), 0, 1, indexer.Device)
	}
	e.store(prompt, 4, 8, indexer.Device)
	e.send()
	// From the first mark on, through the stall and the failover, no unmarked response lacks the batch.
	await(t, 30*time.Second, func() string { return lacksProblem(t, other, "behind", "") })
	await(t, time.Minute, func() string {
		ans, err := tryQuery(other, "m", prompt)
		if err != nil || ans.Partial || ans.Stale {
			return fmt.Sprintf("error %v, missing %q", err, ans.Missing)
		}
		if got := ans.Scores[e.id]["0"]; got != 8*blockTokens {
			t.Errorf("an unmarked response credits %d tokens, want %d", got, 8*blockTokens)
		}
		return ""
	})
	await(t, 30*time.Second, func() string { return lacksProblem(t, other, "node_stuck", "event loop") })
	await(t, 30*time.Second, func() string {
		if n := sources(other); n[at] != 0 {
			return fmt.Sprint("streams by node: ", n)
		}
		return ""
	})
	fired()
	if problem := lacksProblem(t, victim, "index_stalled", "event loop"); problem != "" {
		t.Error(problem)
	}
	if status, body := call(t, "GET", victim+"/ready", nil, nil); status != 503 || !strings.Contains(body, `"stalled"`) {
		t.Errorf("/ready: HTTP %d %s", status, body)
	}

	release()
	await(t, time.Minute, func() string {
		if lacksProblem(t, other, "node_stuck", "") == "" || lacksProblem(t, victim, "index_stalled", "") == "" {
			return "the node is still reported"
		}
		return ""
	})
	e.settle(prompt)
}
