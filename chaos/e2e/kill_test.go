package e2e

import "testing"

// This is the quick form of TestClusterSurvives.
func TestClusterScoresAfterAKill(t *testing.T) {
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	c.awaitFaultTolerant()
	e := newManualEngine(t, newSockets(t), c.anyURL(), "kill", 1, nil)
	var stored [][]uint32
	c.storeAndFind(e, &stored)
	c.kill(c.findMember(func(m memberView) bool { return m.Sources > 0 }))
	c.storeAndFind(e, &stored)
}
