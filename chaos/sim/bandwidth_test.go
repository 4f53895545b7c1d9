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
	if n > 0 && total.Takeovers == 0 {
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
