package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// await is like within, but without traffic.
func (w *world) await(limit time.Duration, problem func() string) {
	if p := w.awaitAll(limit, problem); p != "" {
		w.fail("after %v: %s", limit, p)
	}
}

// The engines are unreachable during a failover, so their slots start over. The replays then restore everything.
func TestRestoredWorkerReportsNoLoss(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Log: testLog()}, false, func(w *world) {
		w.traffic(2 * time.Second)
		victim := w.named(firstIngestNode(w))
		for _, n := range w.nodes {
			n.setEnginesCut(true)
		}
		victim.kill()
		before := w.incarnationIDs()
		w.await(25*time.Second, func() string { return unless(!slices.Equal(before, w.incarnationIDs()), "no slot starts over") })
		w.healAll()
		w.traffic(10 * time.Second)
		for _, n := range w.up() {
			for _, e := range w.engines {
				if d := n.doubts(e); d&catalog.DoubtEventsLost != 0 {
					w.fail("%s reports %q for %s", n.name, d, e.id)
				}
			}
		}
	})
}

// Each worker has blocks in one partition, and a join has handed most streams over. Only the dead node knew where
// the workers that it ingested had blocks, so those start over too.
func TestDeathWithOneReplicaSparesOtherWorkers(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inBubble(t, func(*testing.T) {
		w := newWorld(Config{Seed: 1, Nodes: 1, Engines: 12, Partitions: 8, Replicas: 1, Grace: 50 * time.Second, Log: testLog()})
		w.counts.Steps = map[string]int{}
		w.begin()
		promptOf := func(e *engine) *prompt { return w.prompts[e.number%numPrompts] }
		for _, e := range w.engines {
			e.store(promptOf(e), 0, promptBlocks, indexer.Device)
			e.send()
		}
		w.tick(2 * time.Second)
		for range 3 {
			w.addNode(false)
			w.changed()
		}
		for range 40 {
			w.tick(500 * time.Millisecond)
		}

		victim := w.nodes[3]
		spared := map[*engine]uint64{}
		handedOver := 0
		for _, e := range w.engines {
			at, _ := placementIn(w.view(), e.id)
			l, _ := incarnationIn(w.view(), e.id)
			owners := at.owners[w.layout.Partition(l.group, promptOf(e).locals[0])]
			if at.ingestNode == victim.name || slices.Contains(owners, victim.name) {
				continue
			}
			spared[e] = l.id
			if at.epoch > l.id {
				handedOver++
			}
		}
		if handedOver == 0 {
			w.fail("no stream of an unaffected worker was handed over")
		}
		victim.kill()
		w.tick(42 * time.Second) // its sessions end
		for e := range spared {
			if e.number%2 == 0 { // these get their first blocks in its partitions while those have no owner
				w.batch(e)
			}
		}
		w.await(time.Minute, func() string {
			v := w.view()
			for p := range uint32(len(v.Owners)) {
				if v.ReadyReplicas(p, func(name string) bool { return name != victim.name }) == 0 {
					return fmt.Sprintf("partition %d gets no new owner", p)
				}
			}
			return ""
		})
		for e, before := range spared {
			if l, _ := incarnationIn(w.view(), e.id); l.id != before {
				w.fail("%s had no block on %s, and was cleared", e.id, victim.name)
			}
		}
		if !w.failed() {
			w.finish()
		}
		w.end()
		for _, f := range w.mu.failures {
			t.Error(f)
		}
	})
}

// The runbook's remedy for partitions without a live replica: an owner returns within the grace period.
func TestOwnerReturnsWithinGrace(t *testing.T) {
	t.Parallel()
	cfg := Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 6, Replicas: 1, SnapshotEvery: time.Second, Grace: time.Minute, Log: testLog()}
	inWorld(t, cfg, true, func(w *world) {
		w.traffic(3 * time.Second)
		before := w.incarnationIDs()
		victim := w.which(func(n *node) bool { return n.name != firstIngestNode(w) })[0]
		victim.kill()
		w.traffic(2 * time.Second)
		w.tick(45 * time.Second)
		w.restart(victim)
		w.requireIncarnations(before)
	})
}

// After a shutdown of all nodes, one with last replicas starts long after the others have a quorum.
func TestLateOwnerAfterShutdown(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 6, Replicas: 1, Grace: time.Minute, Log: testLog()}, true, func(w *world) {
		before := w.incarnationIDs()
		w.stopAllAndStart(w.nodes[:2])
		w.tick(35 * time.Second)
		w.restart(w.nodes[2])
		w.requireIncarnations(before)
	})
}

// The wait for a member that has shut down ends with the grace period.
func TestOwnerNeverReturnsAfterShutdown(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 6, Replicas: 1, Grace: 25 * time.Second, Log: testLog()}, true, func(w *world) {
		w.stopAllAndStart(w.nodes[:2])
		w.await(35*time.Second, w.catchingUp)
	})
}

// All nodes shut down right after a worker's first batch, before its first periodic cursor is due.
func TestShutdownKeepsTheNewestWorker(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 6, Replicas: 2, Log: testLog()}, true, func(w *world) {
		w.tick(time.Second) // no query is under way
		w.addEngine()
		w.tick(2 * time.Second)
		before := w.incarnationIDs()
		w.tick(transport.UntilTogether(time.Now(), time.Second) + time.Millisecond) // the periodic cursors have just been sent
		w.batch(w.engines[1])
		w.tick(10 * time.Millisecond)
		w.stopAllNowAndStart(w.nodes)
		w.requireIncarnations(before)
	})
}

// stopAllAndStart lets the engines publish and come to rest, and then calls stopAllNowAndStart.
func (w *world) stopAllAndStart(nodes []*node) {
	w.traffic(2 * time.Second)
	w.tick(2 * time.Second)
	w.stopAllNowAndStart(nodes)
}

// stopAllNowAndStart shuts all nodes down together, and starts some of them again.
func (w *world) stopAllNowAndStart(nodes []*node) {
	for _, n := range w.nodes {
		n.shutDown()
	}
	for _, n := range w.nodes {
		w.await(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
	}
	for _, n := range nodes {
		w.restart(n)
	}
	w.tick(5 * time.Second) // their streams fail over
}

func (w *world) catchingUp() string {
	for _, e := range w.engines {
		if at, _ := placementIn(w.view(), e.id); at.catchingUp {
			return fmt.Sprintf("%s does not catch up on %s", e.id, at.ingestNode)
		}
	}
	return ""
}

// requireIncarnations waits until all nodes are ready and all streams have caught up. No worker may have been cleared.
func (w *world) requireIncarnations(before []uint64) {
	w.await(endsWithin, func() string {
		for _, n := range w.nodes {
			if !n.ready() {
				return n.name + " is not ready"
			}
		}
		return w.catchingUp()
	})
	if after := w.incarnationIDs(); !slices.Equal(before, after) {
		w.fail("workers were cleared: their incarnations were %v, and are %v", before, after)
	}
}
