package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// awaitCurrent polls until a response is unmarked, and requires that one to have the final score.
func awaitCurrent(t *testing.T, url string, e *manualEngine, prompt []uint32, blocks int) {
	t.Helper()
	first := queryWithin(t, time.Minute, url, e.model, prompt, func([]string) bool { return false }) // a backlog takes CPU-seconds
	if got := first.Scores[e.id]["0"] / blockTokens; got != blocks {
		t.Errorf("%s: the first unmarked response credits %d blocks, want %d", url, got, blocks)
	}
}

// One node applies frames slowly but steadily, so it is behind and not stalled. The last batch
// stores a prompt that no response credits before.
func TestBacklogMarksResponses(t *testing.T) {
	testtier.Long.Require(t)
	for _, c := range []struct {
		name    string
		nodes   int
		replica bool
		reason  string
	}{
		{"standalone", 1, false, api.IngestBehind},
		{"ingest node", 2, false, api.IngestBehind},
		{"replica", 2, true, api.ReplicaBehind},
	} {
		t.Run(c.name, func(t *testing.T) {
			overlap(t, mostlyIdle)
			var slow atomic.Value
			var names []string
			urls := startNodes(t, c.nodes, func(cfg *node.Config) {
				name := cfg.Name
				names, cfg.Partitions = append(names, name), 4
				cfg.WrapIndex = func(x indexer.Index) indexer.Index {
					return &brokenIndex{Index: x, write: func(w indexer.Writer, f indexer.Frame) error {
						if slow.Load() == name {
							time.Sleep(2 * time.Millisecond)
						}
						return w.Write(f)
					}}
				}
			})
			e := newManualEngine(t, newSockets(t), urls[0], "m", 1, nil)
			last := makePrompt(1, 0, 8, 0)
			e.settle(last)
			var members []api.Member
			call(t, "GET", urls[0]+"/members", nil, &members)
			at := slices.IndexFunc(members, func(m api.Member) bool { return (m.Sources == 0) == c.replica })

			fired := expectAlerts(t, urls[at:at+1], "KVClusterBehind")
			slow.Store(names[at])
			for i := range 5000 {
				e.store(makePrompt(2, i, 2, 1), 0, 2, indexer.Device)
				e.send()
			}
			e.store(last, 0, 8, indexer.Device)
			e.send()
			for i, url := range urls {
				if c.replica && i != at { // it reads its own replica, which the backlog does not affect
					await(t, 30*time.Second, func() string {
						if ans, err := tryQuery(url, "m", last); err != nil || ans.Partial {
							return fmt.Sprintf("%s: error %v, missing %q", url, err, ans.Missing)
						}
						return lacksProblem(t, url, "behind", "more CPU")
					})
					continue
				}
				await(t, 30*time.Second, func() string {
					ans, err := tryQuery(url, "m", last)
					if err != nil || !ans.Partial || !strings.Contains(strings.Join(ans.Missing, ";"), "instance") ||
						!slices.ContainsFunc(ans.Missing, func(m string) bool { return api.IsBacklog(m) && strings.Contains(m, c.reason) }) {
						return fmt.Sprintf("%s: error %v, missing %q", url, err, ans.Missing)
					}
					return lacksProblem(t, url, "behind", "more CPU")
				})
			}
			fired()
			if !c.replica && c.nodes > 1 { // a standalone node ingests every worker
				var ans api.Scores
				call(t, "POST", urls[0]+"/query", map[string]any{"model_name": "m", "token_ids": last, "candidates": []string{"another"}}, &ans)
				if ans.Partial {
					t.Errorf("a query without the late worker is marked: %q", ans.Missing)
				}
			}

			slow.Store("none")
			for _, url := range urls {
				awaitCurrent(t, url, e, last, 8)
				await(t, 30*time.Second, func() string {
					if lacksProblem(t, url, "behind", "") == "" {
						return url + " still reports a backlog"
					}
					return ""
				})
			}
		})
	}
}

// An eviction waits behind far more than the sockets hold, so most of the backlog is at the engine.
func TestBacklogAfterAPause(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, cpuBound)
	c := startCluster(t, 1)
	url := c.anyURL()
	e := newManualEngine(t, newSockets(t), url, "m", 1, func(e *manualEngine) { e.noReplay = true })
	evicted, filler := makePrompt(1, 0, 8, 0), makePrompt(2, 0, 512, 0)
	e.store(evicted, 0, 8, indexer.Device)
	e.settle(evicted)

	c.signal("n1", syscall.SIGSTOP)
	e.store(filler, 0, 512, indexer.Device)
	e.remove(filler, indexer.Device, 0)
	payload := e.payload()
	for sent := 0; sent < 200<<20; sent += len(payload) {
		if err := e.pub.Publish("", e.seq, payload); err != nil {
			t.Fatal(err)
		}
		e.seq++
	}
	e.remove(evicted, indexer.Device, 0)
	e.send()
	time.Sleep(time.Second) // the fault itself
	c.signal("n1", syscall.SIGCONT)
	awaitCurrent(t, url, e, evicted, 0)
}
