package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestTops(t *testing.T) {
	testtier.System.Require(t)
	if total, n := schedules(t, Tops, flagSchedules()/24); n >= 30 && slices.Contains(total.Tops[:], 0) {
		t.Errorf("tops were not in use in every situation: %v", total.Tops)
	}
}

// widelyStriped is a cluster whose only partition is striped so that a query needs two other owners.
func widelyStriped(seed uint64) Config {
	return Config{Seed: seed, Nodes: 6, Engines: 6, Partitions: 1, Replicas: 2, Tree: true, Stripes: true, BusyClients: true, Log: testLog()}
}

func TestTopsAreInUseThroughFaults(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	cfg := widelyStriped(1)
	cfg.Upgrade = true
	var steps []Step
	add := func(kind string, d time.Duration) {
		n := len(steps)
		steps = append(steps, Step{Kind: kind, A: n, B: n + 1, For: d, Seed: uint64(n)})
	}
	add("calm", 4*time.Second)
	for range cfg.Nodes {
		add("upgrade", 2*time.Second)
	}
	add("calm", 4*time.Second)
	for range 3 {
		add("widen", time.Second)
		add("pause", time.Second)
		add("kill", 3*time.Second)
		add("return", 3*time.Second)
	}
	c := mustPass(t, cfg, steps)
	t.Log("responses from tops:", c.Tops)
	if slices.Contains(c.Tops[:], 0) {
		t.Errorf("tops were not in use in every situation: %v", c.Tops)
	}
}

// No unmarked response is older than the staleness bound of planned maintenance, whatever has been acknowledged.
func TestRollingRestartWithTops(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, widelyStriped(2), true, func(w *world) {
		w.traffic(5 * time.Second)
		before := w.tally.tops[anyTime].Load()
		w.rollingRestart()
		if used := w.tally.tops[anyTime].Load() - before; used < 1000 {
			w.fail("only %d responses have used tops", used)
		}
	})
}
