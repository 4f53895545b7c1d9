package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The report of a loss outlives the ingest node, and in the end every process that witnessed it.
func TestEventsLostSurvivesFailovers(t *testing.T) {
	for _, protocol := range []int{state.Protocol14, state.LatestProtocol} {
		t.Run(fmt.Sprint("protocol ", protocol), func(t *testing.T) { testEventsLostSurvivesFailovers(t, protocol) })
	}
}

func testEventsLostSurvivesFailovers(t *testing.T, protocol int) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, MaxProtocol: protocol}, false, func(w *world) {
		unreported := func() string {
			for _, n := range w.up() {
				if got := n.doubts(w.engines[0]); got&catalog.DoubtEventsLost == 0 {
					return fmt.Sprintf("%s reports the doubts %q", n.name, got)
				}
				// Release 1.1 reads the count from the notices.
				if got := n.member.AppendCleared(nil); (len(got) == 1 && got[0].Ranks == 1) != (protocol == state.Protocol14) {
					return fmt.Sprintf("%s has the notices %v", n.name, got)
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
