package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/stream"
)

// causesAtReplicas plays traffic, and counts the causes that the nodes give for their own late replicas.
func (w *world) causesAtReplicas(d time.Duration) map[stream.Cause]int {
	causes := map[stream.Cause]int{}
	for until := time.Now().Add(d); time.Now().Before(until) && !w.failed(); {
		w.traffic(50 * time.Millisecond)
		for _, n := range w.up() {
			for _, b := range n.member.AppendBacklogs(nil) {
				if b.Node == n.name && b.Replicas {
					causes[b.Cause]++
				}
			}
		}
	}
	return causes
}

// lateReplicasUnderPacketLoss has nodes with spare CPU, whose frames are often lost.
func lateReplicasUnderPacketLoss(t *testing.T, seed uint64) []string {
	return failuresOf(t, Config{Seed: seed, Nodes: 3, Engines: 6, Partitions: 4, Replicas: 2, Log: testLog()}, false, func(w *world) {
		w.net.setWeather(weather{loss: 0.3, delay: maxWeatherDelay})
		if causes := w.causesAtReplicas(10 * time.Second); causes[stream.CPU] > 0 || causes[stream.Network] == 0 {
			w.fail("the causes of late replicas under packet loss are %v", causes)
		}
	})
}

func TestPacketLossIsBlamedOnTheNetwork(t *testing.T) {
	t.Parallel()
	for _, f := range lateReplicasUnderPacketLoss(t, 1) {
		t.Error(f)
	}
}

func TestSlowIndexIsBlamedOnTheCPU(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 6, Partitions: 4, Replicas: 3, Slow: true, Log: testLog()}, false, func(w *world) {
		w.stallIndex(&Step{B: 1500})
		if causes := w.causesAtReplicas(1500 * time.Millisecond); causes[stream.Network] > 0 || causes[stream.CPU] == 0 {
			w.fail("the causes of late replicas during a stall of the index are %v", causes)
		}
	})
}
