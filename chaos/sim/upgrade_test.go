package sim

import (
	"testing"
	"time"
)

func TestUpgrades(t *testing.T) {
	if total, n := schedules(t, upgrades, flagSchedules()/6); n >= 10 && total.Doubted == 0 {
		t.Errorf("no doubt was required: %+v", total)
	}
}

// upgradeScenario returns the failures of a scenario on three nodes of the old release.
func upgradeScenario(t *testing.T, seed uint64, scenario func(*world)) []string {
	cfg := Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Upgrade: true, IdleEngine: true, Log: testLog()}
	return failuresOf(t, cfg, false, scenario)
}

// raiseDuringAFullRestart upgrades all nodes at once, so that none ingests the idle engine, which is in doubt.
func raiseDuringAFullRestart(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		for _, n := range w.nodes {
			n.installed = finalRelease
			n.shutDown()
		}
		for _, n := range w.nodes {
			w.await(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
		}
	})
}

func TestDoubtSurvivesTheRiseOfTheProtocol(t *testing.T) {
	t.Parallel()
	for _, f := range raiseDuringAFullRestart(t, 1) {
		t.Error(f)
	}
}

// leaveInPeace returns once a node has left the cluster. A node takes no request before it is admitted.
func (w *world) leaveInPeace(n *node) {
	w.within(10*time.Second, func() string { return unless(n.up(), n.name+" does not serve") })
	requestLeave(w, n)
	w.within(10*time.Second, func() string { return unless(n.left, n.name+" has not left") })
}

// leaveAfterTheRise removes a member that was in the view at which the protocol rose.
func leaveAfterTheRise(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		w.completeUpgrade()
		w.leaveInPeace(w.nodes[2])
		w.requireNothing(w.entriesOfTheGone)
	})
}

func TestRiseOfTheProtocolKeepsNoOldView(t *testing.T) {
	t.Parallel()
	for _, f := range leaveAfterTheRise(t, 1) {
		t.Error(f)
	}
}
