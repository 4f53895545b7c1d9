package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/indexer"
)

// rollingRestart stops each node, restarts it after 1 to 3 s, and waits for it as an operator does. The
// restarts end within the grace period, as they do in production.
func (w *world) rollingRestart() {
	rng := rand.New(rand.NewPCG(w.cfg.Seed, 13))
	w.maintenance.Store(true)
	defer w.maintenance.Store(false)
	for _, n := range w.nodes {
		n.shutDown()
		w.within(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
		w.traffic(time.Second + time.Duration(rng.Int64N(int64(2*time.Second))))
		if w.failed() {
			return
		}
		n.loadTime = slowLoad
		w.restart(n)
		w.within(20*time.Second, func() string { return unless(n.ready(), n.name+" is not ready") })
		if w.net.impairs(n.name) { // it may be ready through a relay, which must not be the next node to stop
			w.within(maxLinkDelay, func() string { return unless(!w.net.impairs(n.name), "a link is closed") })
			w.traffic(linkTimeout)
		}
		w.traffic(time.Duration(rng.IntN(2)) * slowLoad) // streams may move back
	}
}

// slowLoad exceeds the leader's rebalancing interval, so a rebalancing is due when the node rejoins.
const slowLoad = 2200 * time.Millisecond

func unless(ok bool, problem string) string {
	if ok {
		return ""
	}
	return problem
}

func rollingRestarts(t *testing.T, lateLinks bool, check func(*world)) {
	for i := range uint64(max(1, flagSchedules()/6)) {
		seed := *flagFirst + i
		cfg := Config{Seed: seed, Nodes: 3, Engines: 7, Partitions: 4, Replicas: 2, Relays: seed%2 == 0, LateLinks: lateLinks, Log: testLog()}
		// In production a node counts as stuck only after 5 s, which is later than any link opens.
		inWorld(t, cfg, true, func(w *world) {
			w.rollingRestart()
			if w.counts.Failovers < cfg.Engines && !w.failed() {
				w.fail("only %d streams moved", w.counts.Failovers)
			}
			check(w)
		})
	}
}

func TestRollingRestartMarksNothing(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	rollingRestarts(t, false, func(w *world) {
		if n := w.tally.handover.Load(); n > 0 {
			w.fail("%d answers were marked for a slow handover", n)
		}
	})
}

// Ready nodes may mark a slow handover, and no unmarked response is older than the bound.
func TestRollingRestartWithLateLinks(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	late := 0
	rollingRestarts(t, true, func(w *world) {
		late += w.counts.LateLinks
		t.Logf("seed %d: %d of %d answers were marked for a slow handover", w.cfg.Seed, w.tally.handover.Load(), w.tally.asked.Load())
	})
	if late == 0 {
		t.Error("no link opened late")
	}
}

func TestDrainOutlastsItsTimeout(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 21, Partitions: 4, Replicas: 2, Log: testLog()}, true, func(w *world) {
		n, before, turn := w.nodes[0], w.view().Index, make(chan struct{}, 1)
		n.index.Load().beforeCapture.Store(new(func() {
			turn <- struct{}{}
			time.Sleep(drainTimeout * 6 / 10)
			<-turn
		}))
		w.maintenance.Store(true)
		n.shutDown()
		w.within(endsWithin, func() string { return unless(!n.serving.Load(), n.name+" still serves") })
		w.maintenance.Store(false)
		v := w.view()
		for _, g := range v.Catalog.Groups() {
			for _, h := range g.Unwhole(before) {
				w.fail("engine %s has failed over", h.Worker)
			}
		}
		if left := len(v.Handovers()); left > 0 {
			w.fail("the drain has not waited for %d handovers", left)
		}
		n.index.Load().beforeCapture.Store(nil)
	})
}

func TestFinalSnapshotOutlastsItsTimeout(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 1, Engines: 3, Partitions: 4, Replicas: 2}, true, func(w *world) {
		n := w.nodes[0]
		n.index.Load().beforeCapture.Store(new(func() { time.Sleep(5 * time.Second) }))
		n.shutDown()
		w.within(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
		if !slices.Contains(n.disk.Names(), snapshot.FileName) {
			w.fail("%s has written no snapshot", n.name)
		}
	})
}

// A stalled stream acknowledges nothing, so only the age of the responses reveals it.
func TestMaintenanceRejectsAFrozenStream(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2}, true, func(w *world) {
		for _, l := range w.named(firstIngestNode(w)).network.loops {
			l.Post(func() { time.Sleep(2 * time.Second) })
		}
		w.maintenance.Store(true)
		w.traffic(2 * time.Second)
		w.maintenance.Store(false)
		w.asks.Wait()
		if len(w.mu.failures) == 0 || !strings.Contains(w.mu.failures[0], wrongScore) {
			t.Errorf("failures: %q", w.mu.failures)
		}
		w.mu.failures = nil
	})
}

func TestCheckMarks(t *testing.T) {
	slow := indexer.Completeness{Partial: true, Missing: []string{"instance e0 rank 0: " + search.SlowHandover}}
	other := indexer.Completeness{Partial: true, Missing: append([]string{"partition 1: no owner"}, slow.Missing...)}
	for name, c := range map[string]struct {
		paused       time.Duration
		marks        indexer.Completeness
		ready, fails bool
	}{
		"short pause":              {paused: staleness, ready: true},
		"unmarked long pause":      {paused: staleness + time.Millisecond, fails: true},
		"marked long pause":        {paused: time.Second, marks: slow, ready: true},
		"other mark in a fault":    {marks: other},
		"other mark, maintenance":  {marks: other, ready: true, fails: true},
		"stale during maintenance": {marks: indexer.Completeness{Stale: true}, ready: true, fails: true},
	} {
		w, p, now := newWorld(Config{}), &process{}, time.Now()
		p.pauses.since = map[pausedStream]time.Time{{"e0", 1}: now.Add(-c.paused)}
		if w.checkMarks(p, response{Completeness: c.marks}, now, c.ready); w.failed() != c.fails {
			t.Errorf("%s: failures %q", name, w.mu.failures)
		}
	}
}
