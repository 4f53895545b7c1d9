package sim

import (
	"fmt"
	"testing"
	"time"
)

// The report of a loss outlives the ingest node, and in the end every process that witnessed it.
func TestEventsLostSurvivesFailovers(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2}, false, func(w *world) {
		unreported := func() string {
			for _, n := range w.up() {
				if got := n.member.AppendCleared(nil); len(got) != 1 || got[0].Ranks != 1 {
					return fmt.Sprintf("%s reports the cleared ranks %v", n.name, got)
				}
			}
			return ""
		}
		w.engineLoses(&Step{})
		w.within(10*time.Second, unreported)
		for _, n := range w.nodes {
			w.traffic(3 * time.Second)
			n.kill()
			w.traffic(5 * time.Second) // its notices expire
			w.within(time.Second, unreported)
			if w.failed() {
				return
			}
			w.restart(n)
		}
	})
}
