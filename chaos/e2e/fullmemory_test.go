package e2e

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
)

// A worker is idle during many rounds of dropping and then stores again. It must survive a rolling restart.
func TestClusterAtItsLimitKeepsAnIdleWorker(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	const blocks, shared, prompts = 128, 16, 1200
	flags := []string{"--memory-limit", "2M"}
	c := startCluster(t, 3, flags...)
	c.awaitBalanced(3)
	sockets := newSockets(t)
	withoutReplay := func(e *manualEngine) { e.noReplay = true }
	idle, busy := newManualEngine(t, sockets, c.anyURL(), "m", 1, withoutReplay), newManualEngine(t, sockets, c.anyURL(), "m", 2, withoutReplay)
	stored := 0
	store := func(e *manualEngine, n int) (last []uint32) {
		for range n {
			stored++
			last = makePrompt(100+stored%50, stored/50, blocks, shared)
			e.store(last, 0, blocks, indexer.Device)
		}
		e.send()
		e.awaitBatches()
		return last
	}
	store(idle, prompts)
	for rounds, held := 0, uint64(0); rounds <= indexer.MaxSince+1; {
		if stored > 3*prompts {
			t.Fatalf("the idle worker lost blocks in only %d rounds", rounds)
		}
		store(busy, 15)
		if now := listenerOf(t, c.anyURL(), idle.id).Held["device"]; now != held {
			rounds, held = rounds+1, now
		}
	}
	awaitProblem(t, c.anyURL(), "memory_low")
	latest := store(idle, 1)
	before, _ := c.workerIncarnations(2)
	for _, name := range sortedNames(c.nodes) {
		c.terminate(name)
		idle.url = c.start(name, flags...).url
		c.awaitReady(name)
	}
	await(t, 10*time.Second, func() string {
		if after, _ := c.workerIncarnations(2); !maps.Equal(before, after) || idle.score(latest) < shared {
			return fmt.Sprintf("incarnations %v became %v, and the latest prompt scores %d", before, after, idle.score(latest))
		}
		return ""
	})
}

func TestDropsAreLoggedAndOutlastARollingRestart(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3, smallIndex...)
	u := unrelatedPrompts{manualEngine: newManualEngine(t, newSockets(t), c.anyURL(), "m", 1, nil)}
	u.addUntilDropped(t, 100, func() {})
	var lines []int
	for _, name := range sortedNames(c.nodes) {
		log, err := os.ReadFile(filepath.Join(c.dir, name+".log"))
		if err != nil {
			t.Fatal(err)
		}
		lines = append(lines, strings.Count(string(log), "the node is full and drops blocks"))
		c.terminate(name)
		c.start(name)
		c.awaitReady(name)
	}
	if slices.Max(lines) != 1 {
		t.Errorf("the nodes logged their drops %v times, want once at each full node", lines)
	}
	awaitProblem(t, c.anyURL(), "memory_limit")
}
