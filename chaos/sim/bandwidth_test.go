package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestSlowCards(t *testing.T) { schedules(t, slowCards, flagSchedules()/12) }

func TestOutgrow(t *testing.T) {
	total, n := schedules(t, outgrow, flagSchedules()/12)
	if n > 0 && total.Failovers == 0 {
		t.Errorf("no stream moved: %+v", total)
	}
	if n > 0 && total.ResyncWaits["source"] == 0 {
		t.Errorf("no resync waited for the full node's dump: %+v", total)
	}
}

func TestACardThatStaysTooSlowFailsTheCatchUp(t *testing.T) {
	r := run(t, Config{Seed: 1, Nodes: 1, Engines: 1, Partitions: 2, Replicas: 1, Bandwidth: engineRate / 2}, []Step{{Kind: "calm", For: 5 * time.Second}})
	if len(r.Failures) == 0 || !strings.Contains(r.Failures[0], "the cards have sufficed") {
		t.Errorf("failures: %q", r.Failures)
	}
}

// The quorum needs the only node with replicas, so a leader elsewhere would be stalled by that node's card.
func TestFullNodeLeadsItsOwnRescue(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	cfg := Config{Seed: 1, Nodes: 1, Engines: 8, Partitions: 4, Replicas: 2, Bandwidth: 8 * engineRate * 10 / 13}
	inWorld(t, cfg, false, func(w *world) {
		w.traffic(10 * time.Second)
		full := leader(w)
		w.join(&Step{})
		w.join(&Step{})
		for range 30 {
			if w.traffic(100 * time.Millisecond); leader(w) != full {
				w.fail("%q leads instead of %s", leader(w), full)
			}
		}
	})
}

// allStreamsOnOneNode leaves one of five nodes with the streams of all, and with their backlogs of half a minute.
// It is no slower than the others, so no quarantine moves them. Handovers alone would take a minute to relieve it.
func allStreamsOnOneNode(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 5, Engines: 10, Partitions: 4, Replicas: 2, Bandwidth: 6 * engineRate, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		for _, n := range w.nodes[1:] {
			n.setEnginesCut(true)
		}
		w.changed()
		w.traffic(30 * time.Second)
		if n := w.view().Workload(w.nodes[0].name).Sources; n != cfg.Engines {
			w.fail("%s has %d streams, want all", w.nodes[0].name, n)
		}
		incarnations := w.counts.Incarnations
		w.healAll()
		w.within(30*time.Second, func() string {
			if problem := w.backlogProblem(0); problem != "" {
				return "no relief: " + problem
			}
			return ""
		})
		if w.counts.Incarnations != incarnations {
			w.fail("%d workers were cleared", w.counts.Incarnations-incarnations)
		}
	})
}

func TestBacklogsFailOverToIdleNodes(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, f := range allStreamsOnOneNode(t, 1) {
		t.Error(f)
	}
}

// backlogBeyondTheReplay lets a node join one that has fallen further behind than the engines can replay. A failover
// would clear their workers.
func backlogBeyondTheReplay(t *testing.T, seed uint64) []string {
	const batchEvery, replayBuffer = 5 * time.Millisecond, 10_000
	cfg := Config{Seed: seed, Nodes: 1, Engines: 2, Partitions: 2, Replicas: 1, Steady: true, Bandwidth: 100 * engineRate, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		publish := func(batches int) {
			for range batches {
				for _, e := range w.engines {
					e.steady()
					e.send()
				}
				w.tick(batchEvery)
			}
		}
		publish(500)
		w.nodes[0].setBandwidth(2 * engineRate)
		publish(replayBuffer * 6 / 5)
		w.join(nil)
		publish(2000)
		if w.counts.Incarnations > 0 {
			w.fail("%d workers were cleared", w.counts.Incarnations)
		}
	})
}

func TestBacklogBeyondTheReplayDoesNotFailOver(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, f := range backlogBeyondTheReplay(t, 1) {
		t.Error(f)
	}
}
