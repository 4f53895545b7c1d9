package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// release is a node's binary. The old one is today's member, held at the lowest protocol. While the two have the same
// protocol, an upgrade is a rolling restart.
type release struct {
	maxProtocol int // 0 = the latest
}

var (
	oldRelease   = release{maxProtocol: state.LowestProtocol}
	finalRelease = release{}
)

// firstRelease returns the release of the nodes with which a schedule begins.
func (c Config) firstRelease() release {
	if c.Upgrade {
		return oldRelease
	}
	return finalRelease
}

// upgrades returns a schedule in which nodes are upgraded and rolled back one by one, beside other faults. The idle engine
// has lost a batch, or in a quarter of the schedules the nodes may lack the memory for its blocks.
func upgrades(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 27))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 2, Partitions: 4, Replicas: 2, Slow: seed%2 == 0, IdleEngine: true}
	cfg.SnapshotEvery = snapshotEvery(rng)
	cfg.Upgrade = true
	if rng.IntN(4) == 0 {
		cfg.Headroom = 20 + rng.Uint64N(60)
	}
	return cfg.withEngineKinds().withHardware(), mix{
		"upgrade": 16, "roll back": 4, "join": 3, "leave": 1, "replace": 1, "kill": 2, "stop": 1, "kill all": 1, "return": 5,
		"pause": 2, "cut": 3, "cut raft": 1, "split": 4, "full disk": 1, "heal": 5, "weather": 1, "calm": 2,
	}.draw(rng, cmp.Or(steps, 10+rng.IntN(11)))
}

// upgrade restarts a node with the final release.
func (w *world) upgrade(s *Step) {
	n := pick(w.which(func(n *node) bool { return n.running() && n.release != finalRelease }), s.A)
	if n != nil {
		w.restartAs(n, finalRelease)
	}
}

// rollBack restarts a member with the old release, as long as the protocol allows that.
func (w *world) rollBack(s *Step) {
	n := pick(w.which(func(n *node) bool { return n.up() && n.release == finalRelease }), s.A)
	if n != nil && !w.protocolHasRisen() {
		w.restartAs(n, w.cfg.firstRelease())
	}
}

func (w *world) restartAs(n *node, r release) {
	w.logf("%s is told to end, for the release %+v", n.name, r)
	n.shutDown()
	w.check(w.awaitAll(endsWithin, func() string {
		if !n.gone {
			return n.name + " does not end"
		}
		return ""
	}))
	n.installed = r
	if n.gone && !n.left {
		w.restart(n)
	}
}

func (w *world) protocolHasRisen() bool { return w.committed.latest.Supports(state.LowestProtocol + 1) }

// releaseFor returns what a node starts with. An upgrade is irreversible once the protocol has risen.
func (w *world) releaseFor(n *node) release {
	if n.installed == oldRelease && w.protocolHasRisen() {
		n.installed = finalRelease
	}
	return n.installed
}

// completeUpgrade upgrades the remaining nodes one by one, and requires the latest protocol.
func (w *world) completeUpgrade() {
	for _, n := range w.nodes {
		w.awaitAll(settle, func() string { return "the previous node is starting" })
		if n.running() && n.release != finalRelease {
			w.restartAs(n, finalRelease)
		}
		n.installed = finalRelease
	}
	problem := w.awaitAll(quietFor, func() string {
		w.revive()
		if !w.committed.latest.Supports(state.LatestProtocol) {
			return fmt.Sprint("the cluster runs protocol ", w.committed.latest.Protocol)
		}
		return ""
	})
	if problem != "" {
		w.fail("upgrade: %v after the last node, %s", quietFor, problem)
	}
}

// endLateRollbacks ends the processes of the old release that started just before the protocol rose.
func (w *world) endLateRollbacks() {
	for _, n := range w.which((*node).running) {
		if n.release == oldRelease && w.protocolHasRisen() {
			w.logf("%s is killed, because the protocol has risen", n.name)
			n.kill()
		}
	}
}
