package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/member"
)

const (
	// hangFor outlasts the failover of a hung node's streams and replicas.
	hangFor = 20 * time.Second
	// noticed is how long the watchdog may take.
	noticed = 3*time.Second + 100*time.Millisecond
)

var hangs = map[string]func(*node){
	"lane": func(n *node) { n.stalled.Store(time.Now().Add(hangFor).UnixNano()) },
	"event loop": func(n *node) {
		for _, l := range n.network.loops {
			l.Post(func() { time.Sleep(hangFor) })
		}
	},
}

// inWorld runs a scenario on a cluster with traffic, and then the final checks of a schedule.
func inWorld(t *testing.T, cfg Config, neverStuck bool, scenario func(*world)) {
	t.Helper()
	for _, f := range failuresOf(t, cfg, neverStuck, scenario) {
		t.Errorf("seed %d: %s", cfg.Seed, f)
	}
}

// failuresOf is like inWorld, but returns the failures.
func failuresOf(t *testing.T, cfg Config, neverStuck bool, scenario func(*world)) (failures []string) {
	inBubble(t, func(*testing.T) {
		w := newWorld(cfg)
		w.counts.Steps, w.neverStuck = map[string]int{}, neverStuck
		w.begin()
		w.traffic(early)
		scenario(w)
		if !w.failed() {
			w.finish()
		}
		w.end()
		failures = w.mu.failures
	})
	return failures
}

// within keeps the traffic going until there is no problem.
func (w *world) within(limit time.Duration, problem func() string) {
	for began := time.Now(); problem() != "" && time.Since(began) < limit && !w.failed(); {
		w.traffic(50 * time.Millisecond)
	}
	if p := problem(); p != "" {
		w.fail("after %v: %s", limit, p)
	}
}

func TestHungNodeLosesItsWorkAndReturns(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for part, hang := range hangs {
		for seed, who := range []func(*world) string{firstIngestNode, leader} {
			inWorld(t, Config{Seed: uint64(seed), Nodes: 4, Engines: 4, Partitions: 4, Replicas: 2, Slow: true}, false, func(w *world) {
				victim := w.named(who(w))
				hang(victim)
				w.traffic(noticed)
				if ok, reason, detail := victim.member.Ready(); ok || reason != member.NotReadyStalled || !strings.Contains(detail, part) {
					w.fail("%s: ready %t, %s: %s", part, ok, reason, detail)
				}
				w.within(6*time.Second, func() string { return w.usesStuck(victim) })
				if m, _ := w.view().Member(victim.name); !strings.Contains(m.Stuck, part) || leader(w) == victim.name {
					w.fail("%s: %s is stuck because %q, and %s leads", part, m.Name, m.Stuck, leader(w))
				}
				w.within(grace+4*time.Second, func() string { return w.lacksReplicas(victim) })
				if victim.member.Stalled() == "" {
					w.fail("%s: the hang ended before the cluster had recovered", part)
				}
			})
		}
	}
}

// No failover helps here, as without a quorum or for a stream that its engine pushes.
func TestHungNodeCausesNoFrozenResponse(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for part, hang := range hangs {
		inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Slow: true}, true, func(w *world) {
			hang(w.named(firstIngestNode(w)))
			w.traffic(time.Second)
			w.tick(noticed + linkTimeout)
			marked := 0
			for _, n := range w.up() {
				for i, p := range w.prompts {
					a, err := n.ask(context.Background(), p)
					if err != nil || a.Partial || a.Stale {
						marked++
						continue
					}
					for _, e := range w.engines {
						if got, want := a.walks[e.id], e.state()[i].walk(e.hybrid()); got != want {
							w.fail("%s: %s answers %v unmarked for prompt %d of engine %s, which holds %v", part, n.name, got, i, e.id, want)
						}
					}
				}
			}
			if marked == 0 {
				w.fail("%s: no answer is marked", part)
			}
		})
	}
}

// A hung node's own replicas of its streams are read as soon as it resumes. A notice sent then would be too late.
func TestHungNodeAnnouncesItsBacklogUntilItResumes(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Slow: true}, true, func(w *world) {
		victim := w.named(firstIngestNode(w))
		hangs["event loop"](victim)
		resumes := time.Now().Add(hangFor)
		for w.traffic(noticed); time.Now().Before(resumes) && !w.failed(); w.traffic(500 * time.Millisecond) {
			w.requireBacklogOf(victim)
		}
	})
}

// A node that no longer hears an ingest node cannot know that its backlog has ended.
func TestBacklogOutlastsASilentLink(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Slow: true}, true, func(w *world) {
		victim := w.named(firstIngestNode(w))
		hangs["event loop"](victim)
		w.traffic(noticed)
		for _, n := range w.up() {
			w.net.setCut(victim.name, n.name, planeLinks)
		}
		w.changed()
		w.traffic(hangFor / 2)
		w.requireBacklogOf(victim)
	})
}

func (w *world) requireBacklogOf(victim *node) {
	for _, n := range w.up() {
		if !slices.ContainsFunc(n.member.AppendBacklogs(nil), func(b local.Backlog) bool { return b.Node == victim.name }) {
			w.fail("%s knows no backlog of %s", n.name, victim.name)
		}
	}
}

// Every step of the lane and the loops takes 1.8 s, and work never runs out.
func TestSlowNodeIsNotHung(t *testing.T) {
	const step = 1800 * time.Millisecond
	inWorld(t, Config{Seed: 2, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Slow: true}, false, func(w *world) {
		victim := w.named(firstIngestNode(w))
		for range 5 {
			victim.network.loops[0].Post(func() { time.Sleep(step) })
		}
		for range 5 {
			victim.stalled.Store(time.Now().Add(step).UnixNano())
			for end := time.Now().Add(step); time.Now().Before(end) && !w.failed(); w.traffic(100 * time.Millisecond) {
				if m, _ := w.view().Member(victim.name); m.Stuck != "" || victim.member.Stalled() != "" {
					w.fail("stalled %q, stuck %q", victim.member.Stalled(), m.Stuck)
				}
			}
		}
	})
}

// With two nodes the leader is the only voter, and no other node can take over.
func TestFullDiskCostsOneElection(t *testing.T) {
	for _, nodes := range []int{2, 3} {
		inWorld(t, Config{Seed: 3, Nodes: nodes, Engines: 2, Partitions: 4, Replicas: 2}, false, func(w *world) {
			term := func() uint64 {
				var highest uint64
				for _, n := range w.up() {
					t, _ := n.stable.GetUint64([]byte("CurrentTerm"))
					highest = max(highest, t)
				}
				return highest
			}
			victim, before := w.named(leader(w)), term()
			w.fullDisk(&Step{A: slices.Index(w.nodes, victim)})
			w.client(&Step{})
			w.traffic(3 * tServe)
			if got := term(); got > before+1 {
				w.fail("%d nodes: the term rose from %d to %d", nodes, before, got)
			}
			if a, err := victim.ask(context.Background(), w.prompts[0]); err == nil && !a.Stale {
				w.fail("%d nodes: a node that cannot follow the log answers as current", nodes)
			}
			if _, err := victim.member.Snapshot(context.Background()); !strings.Contains(fmt.Sprint(err), "no space") {
				w.fail("index snapshot on a full disk: %v", err)
			}
			if _, reason, _ := victim.member.Ready(); nodes > 2 && reason != member.NotReadyDiskFull {
				w.fail("the reason for not being ready is %q", reason)
			}
			victim.kill()
			w.traffic(tServe)
			w.restart(victim)
			w.traffic(tServe)
			if got := victim.member.Waiting(); got.Reason != control.WaitingForDisk {
				w.fail("%d nodes: after a restart the node waits for %+v", nodes, got)
			}
		})
	}
}
