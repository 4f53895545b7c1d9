package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// Each zone fails in turn, by a crash or a network partition, and returns after the grace period. The others
// keep a leader and every partition.
func TestZoneOutages(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for seed, zones := range []string{"aaabc", "aaabbc"} {
		inWorld(t, Config{Seed: uint64(seed), Nodes: len(zones), Zones: zones, Engines: 2, Partitions: 4, Replicas: 2}, false, func(w *world) {
			for i, zone := range []string{"a", "b", "c"} {
				w.traffic(grace)
				restore := w.zoneOutage(zone, (seed+i)%2 == 0)
				w.traffic(detect + tServe)
				w.within(2*time.Second, func() string { return w.incompleteOutside(zone) })
				w.traffic(grace)
				if w.failed() {
					return
				}
				restore()
			}
		})
	}
}

// zoneOutage kills the nodes of a zone, or cuts them from all others.
func (w *world) zoneOutage(zone string, crash bool) (restore func()) {
	w.logf("zone %s fails (crash: %t)", zone, crash)
	inside, side := w.which(func(n *node) bool { return n.zone == zone }), 0
	if !crash {
		for i, n := range w.nodes {
			if n.zone == zone {
				side |= 1 << i
			}
		}
		w.split(&Step{A: side})
		return w.healAll
	}
	for _, n := range inside {
		n.kill()
	}
	return func() {
		for _, n := range inside {
			w.restart(n)
		}
	}
}

func (w *world) incompleteOutside(zone string) string {
	for _, n := range w.which(func(n *node) bool { return n.zone != zone }) {
		if !n.up() {
			return n.name + " has not returned"
		}
		for _, p := range w.prompts[:numPrompts] {
			if a, err := n.ask(context.Background(), p); err != nil || a.Partial || a.Stale {
				return fmt.Sprintf("without zone %s, %s responded %+v, %v", zone, n.name, a.Completeness, err)
			}
		}
	}
	return ""
}

func TestAnyMachineMayDie(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 6, Machines: "aabbcc", Engines: 2, Partitions: 12, Replicas: 2}, false, func(w *world) {
		for _, machine := range []string{"a", "b", "c"} {
			w.traffic(grace)
			victims, incarnations := w.which(func(n *node) bool { return n.machine == machine }), w.counts.Incarnations
			v := w.view()
			for p := range uint32(len(v.Owners)) {
				if v.ReadyReplicas(p, func(name string) bool { return w.named(name).machine != machine }) == 0 {
					w.fail("partition %d is only on machine %s", p, machine)
					return
				}
			}
			for _, n := range victims {
				n.kill()
			}
			w.traffic(detect + tServe)
			w.requireUnmarkedBeside(victims...)
			if w.counts.Incarnations != incarnations {
				w.fail("machine %s took %d workers' blocks with it", machine, w.counts.Incarnations-incarnations)
			}
			for _, n := range victims {
				w.restart(n)
			}
		}
	})
}
