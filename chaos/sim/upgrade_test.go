package sim

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/closing"
	"github.com/kvcluster/kvcluster/cluster/gossip"
)

func TestUpgrades(t *testing.T) {
	if total, n := schedules(t, upgrades, flagSchedules()/6); n >= 10 && total.Doubted == 0 {
		t.Errorf("no doubt was required: %+v", total)
	}
}

// upgradeScenario returns the failures of a scenario on three nodes without a key.
func upgradeScenario(t *testing.T, seed uint64, scenario func(*world)) []string {
	cfg := Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Upgrade: KeylessToKeyed, IdleEngine: true, Log: testLog()}
	return failuresOf(t, cfg, false, scenario)
}

func (w *world) upgradeInPeace(n *node, r release) {
	w.restartAs(n, r)
	w.traffic(2 * time.Second)
}

// isolateFromAll cuts a node off on all planes, until the next heal.
func (w *world) isolateFromAll(name string) {
	for _, other := range w.nodes {
		w.net.setCut(name, other.name, allPlanes)
		w.net.setCut(other.name, name, allPlanes)
	}
	w.changed()
}

// joinBeforeAnySeedResponds starts a new node that reaches no member at first, while only one member has the key.
func joinBeforeAnySeedResponds(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		w.upgradeInPeace(w.nodes[0], finalRelease)
		w.isolateFromAll("n3")
		joiner := w.addNode(false)
		w.traffic(time.Second)
		w.heal(nil)
		w.within(10*time.Second, func() string { return w.shareProblem(joiner) })
	})
}

func TestNewNodeWaitsToLearnWhetherTheKeyIsOptional(t *testing.T) {
	t.Parallel()
	for _, f := range joinBeforeAnySeedResponds(t, 1) {
		t.Error(f)
	}
}

// raiseBeforeTheDecision lets the last node start with the key while it reaches no member. The leader has none, and runs
// with --insecure. It raises the protocol and dies. The last node hears of that from the next leader before it asks again.
func raiseBeforeTheDecision(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		keyless, holder, last := w.nodes[0], w.nodes[1], w.nodes[2]
		w.upgradeInPeace(keyless, insecureRelease)
		w.upgradeInPeace(holder, finalRelease)
		w.raft.timeOut(keyless.name)
		w.traffic(time.Second)
		w.isolateFromAll(last.name)
		w.restartAs(last, finalRelease)
		w.heal(nil)
		w.await(time.Second, func() string { return unless(w.protocolHasRisen(), "the protocol has not risen") })
		w.gossip.leave(keyless.name) // or the last node would wait for its notices
		keyless.kill()
		w.raft.timeOut(holder.name)
		w.await(time.Second, func() string { return unless(last.up(), last.name+" does not serve") })
		w.check(unless(last.gossip.KeyStage() == gossip.KeyUndecided, last.name+" has already decided"))
		w.traffic(2 * recovers)
	})
}

func TestUndecidedNodeDoesNotCloseBesideAKeylessMember(t *testing.T) {
	t.Parallel()
	for _, f := range raiseBeforeTheDecision(t, 1) {
		t.Error(f)
	}
}

// raiseDuringAFullRestart lets the protocol rise while no node ingests the idle engine, whose doubt was never committed.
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

// closeWithAFullDisk upgrades all nodes, and returns the one that could not record the closure.
func (w *world) closeWithAFullDisk() *node {
	first := w.nodes[0]
	w.upgradeInPeace(first, finalRelease)
	first.disk.SetLow(true)
	w.upgradeInPeace(w.nodes[1], finalRelease)
	w.upgradeInPeace(w.nodes[2], finalRelease)
	w.within(5*time.Second, func() string { return unless(first.access.saveFails.Load(), "no record was refused") })
	return first
}

// A node whose disk was full when it closed records that once it can, and so starts closed although it reaches no member.
func restartAfterAFullDisk(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		first := w.closeWithAFullDisk()
		first.disk.SetLow(false)
		w.within(2*time.Second, func() string { return unless(first.closed, "the record was not saved again") })
		w.isolateFromAll(first.name)
		w.upgradeInPeace(first, finalRelease)
	})
}

func TestClosureIsRecordedAfterAFullDisk(t *testing.T) {
	t.Parallel()
	for _, f := range restartAfterAFullDisk(t, 1) {
		t.Error(f)
	}
}

// returnToAClosedCluster lets a node that has not recorded the closure start with the given record, while it reaches no
// member. It then joins beside a dead member, which cannot prove the key to it. It returns once the node serves.
func (w *world) returnToAClosedCluster(record closing.Record) *node {
	returning, holder, dead := w.closeWithAFullDisk(), w.nodes[1], w.nodes[2]
	returning.shutDown()
	w.await(endsWithin, func() string { return unless(returning.gone, returning.name+" does not end") })
	returning.disk.SetLow(false)
	returning.accessRecord.Store(&record)
	w.isolateFromAll(returning.name)
	w.restart(returning)
	w.gossip.leave(dead.name) // or the returning node would wait for its notices
	dead.kill()
	w.heal(nil)
	w.raft.timeOut(holder.name)
	w.await(recovers, func() string { return unless(returning.up(), returning.name+" does not serve") })
	return returning
}

func returnWithoutARecord(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		n := w.returnToAClosedCluster(closing.Record{})
		w.check(unless(n.gossip.KeyStage() == gossip.KeyUndecided, n.name+" has already decided"))
		w.check(unless(n.access.IsClosed(), n.name+" serves an open API in a closed cluster"))
	})
}

func TestNodeWithoutARecordServesNoOpenAPIInAClosedCluster(t *testing.T) {
	t.Parallel()
	for _, f := range returnWithoutARecord(t, 1) {
		t.Error(f)
	}
}

func returnWithAnOutdatedRecord(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		n := w.returnToAClosedCluster(closing.Record{Format: closing.RecordFormat, Keyless: true})
		w.check(unless(n.access.IsClosed(), n.name+" serves an open API in a closed cluster"))
		w.within(2*time.Second, func() string { return unless(n.closed, n.name+" stays open in a closed cluster") })
	})
}

func TestNodeThatMissedTheClosureClosesBesideADeadMember(t *testing.T) {
	t.Parallel()
	for _, f := range returnWithAnOutdatedRecord(t, 1) {
		t.Error(f)
	}
}

// restartDuringTheJoin kills a new member of a closed cluster that has Raft state, but has not served yet.
func restartDuringTheJoin(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		w.completeUpgrade()
		joiner := w.addNode(false)
		hasEntries := func() bool {
			last, err := joiner.log.LastIndex()
			return err == nil && last > 0
		}
		for began := time.Now(); !hasEntries() && time.Since(began) < recovers; {
			time.Sleep(100 * time.Microsecond)
		}
		w.check(unless(hasEntries() && !joiner.up(), joiner.name+" is not in the middle of its join"))
		joiner.kill()
		w.await(endsWithin, func() string { return unless(joiner.gone, joiner.name+" does not end") })
		w.isolateFromAll(joiner.name)
		w.restart(joiner)
		w.checkAccess()
		w.heal(nil)
	})
}

func TestNodeThatRestartsDuringItsJoinStaysClosed(t *testing.T) {
	t.Parallel()
	for _, f := range restartDuringTheJoin(t, 1) {
		t.Error(f)
	}
}

// closeAfterADeath gives the last member the key while another is dead. Only one process still has the dead one's proof.
func closeAfterADeath(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 4, Engines: 1, Partitions: 4, Replicas: 2, Upgrade: KeylessToKeyed, IdleEngine: true, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		last, restarted, dead := w.nodes[0], w.nodes[1], w.nodes[3]
		w.upgradeInPeace(last, insecureRelease)
		for _, n := range w.nodes[1:] {
			w.upgradeInPeace(n, finalRelease)
		}
		w.raft.timeOut(last.name) // a leader with the key would not raise the protocol
		w.within(recovers, func() string { return unless(w.protocolHasRisen(), "the protocol has not risen") })
		dead.kill()
		w.traffic(recovers)
		w.upgradeInPeace(restarted, finalRelease)
		w.within(recovers, func() string { return unless(restarted.up(), restarted.name+" does not serve") })
		w.upgradeInPeace(last, finalRelease)
		w.within(recovers, func() string { return unless(restarted.closed, restarted.name+" stays open in a closed cluster") })
	})
}

func TestServingNodeClosesWithoutTheProofOfADeadMember(t *testing.T) {
	t.Parallel()
	for _, f := range closeAfterADeath(t, 1) {
		t.Error(f)
	}
}

// returnTogetherWithOutdatedRecords lets two nodes start that have missed the closure, beside a dead member.
func returnTogetherWithOutdatedRecords(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 4, Engines: 1, Partitions: 4, Replicas: 2, Upgrade: KeylessToKeyed, IdleEngine: true, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		w.completeUpgrade()
		returning, dead := w.nodes[:2], w.nodes[3]
		for _, n := range returning {
			n.shutDown()
			w.await(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
			n.accessRecord.Store(&closing.Record{Format: closing.RecordFormat, Keyless: true})
			n.closed = false
		}
		w.gossip.leave(dead.name) // or the returning nodes would wait for its notices
		dead.kill()
		w.isolateFromAll(returning[0].name)
		w.restart(returning[0])
		w.heal(nil)
		w.restart(returning[1])
		for _, n := range returning {
			w.await(3*recovers, func() string { return unless(n.up(), n.name+" does not serve") })
		}
		for _, n := range returning {
			w.within(2*time.Second, func() string { return unless(n.closed, n.name+" stays open in a closed cluster") })
		}
	})
}

func TestNodesThatMissedTheClosureDoNotKeepEachOtherOpen(t *testing.T) {
	t.Parallel()
	for _, f := range returnTogetherWithOutdatedRecords(t, 1) {
		t.Error(f)
	}
}

// joinAfterAHeldFullRestart adds a node to a cluster at protocol 14 in which no node has decided its key stage.
func joinAfterAHeldFullRestart(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Upgrade: KeyedToKeyed, IdleEngine: true, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		for _, n := range w.nodes {
			n.installed = heldRelease
			n.shutDown()
		}
		for _, n := range w.nodes {
			w.await(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
		}
		for _, n := range w.nodes {
			w.restart(n)
		}
		joiner := w.addNode(false)
		w.await(3*recovers, func() string { return unless(joiner.up(), joiner.name+" does not serve") })
		w.check(unless(joiner.gossip.KeyStage() == gossip.KeyUndecided, joiner.name+" has already decided"))
		w.check(unless(!joiner.access.IsClosed(), joiner.name+" has closed its API too early"))
	})
}

func TestNewNodeOfAHeldClusterServesAnOpenAPI(t *testing.T) {
	t.Parallel()
	for _, f := range joinAfterAHeldFullRestart(t, 1) {
		t.Error(f)
	}
}

// leaveInPeace returns once a node has left the cluster.
func (w *world) leaveInPeace(n *node) {
	requestLeave(w, n)
	w.within(10*time.Second, func() string { return unless(n.left, n.name+" has not left") })
}

// closeBesideAKeylessNode closes the cluster while a former member asks for admission without the key.
func closeBesideAKeylessNode(t *testing.T, seed uint64) []string {
	return upgradeScenario(t, seed, func(w *world) {
		members, keyless := w.nodes[:2], w.nodes[2]
		for _, n := range members {
			w.upgradeInPeace(n, heldRelease)
		}
		w.upgradeInPeace(keyless, insecureRelease)
		w.leaveInPeace(keyless)
		w.restart(keyless)
		for _, n := range members {
			w.upgradeInPeace(n, finalRelease)
		}
		w.within(recovers, func() string { return unless(members[0].closed, "the cluster has not closed") })
		w.traffic(detect)
		_, admitted := w.committed.latest.Member(keyless.name)
		w.check(unless(!admitted, keyless.name+" was admitted without the key"))
	})
}

func TestClosureAdmitsNoKeylessNode(t *testing.T) {
	t.Parallel()
	for _, f := range closeBesideAKeylessNode(t, 1) {
		t.Error(f)
	}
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
