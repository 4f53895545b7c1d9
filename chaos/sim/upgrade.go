package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Upgrade says how a cluster that starts at protocol 14 reaches protocol 15.
type Upgrade uint8

// The upgrades. Both end with a key on every node.
const (
	KeylessToKeyed Upgrade = iota + 1
	KeyedToKeyed
)

// release is a node's binary and flags. The old one is today's member at protocol 14, without package closing.
type release struct {
	upgraded    bool
	hasKey      bool
	maxProtocol int // 0 = the latest
}

var (
	finalRelease    = release{upgraded: true, hasKey: true}
	heldRelease     = release{upgraded: true, hasKey: true, maxProtocol: state.Protocol14} // with --max-protocol
	insecureRelease = release{upgraded: true}
)

// firstRelease returns the release of the nodes with which a schedule begins.
func (c Config) firstRelease() release {
	if c.Upgrade == 0 {
		return release{maxProtocol: c.MaxProtocol}
	}
	return release{hasKey: c.Upgrade == KeyedToKeyed, maxProtocol: state.Protocol14}
}

// upgrades returns a schedule in which nodes are upgraded and rolled back one by one, beside other faults. The idle engine
// has lost a batch, or in a quarter of the schedules the nodes may lack the memory for its blocks.
func upgrades(seed uint64, steps int) (Config, []Step) {
	rng := rand.New(rand.NewPCG(seed, 27))
	cfg := Config{Seed: seed, Nodes: 3 + rng.IntN(2), Engines: 2, Partitions: 4, Replicas: 2, Slow: seed%2 == 0, IdleEngine: true}
	cfg.SnapshotEvery = snapshotEvery(rng)
	cfg.Upgrade = KeylessToKeyed
	if rng.IntN(4) == 0 {
		cfg.Upgrade = KeyedToKeyed
	}
	if rng.IntN(4) == 0 {
		cfg.Headroom = 20 + rng.Uint64N(60)
	}
	return cfg.withEngineKinds().withHardware(), mix{
		"upgrade": 16, "roll back": 4, "join": 3, "leave": 1, "replace": 1, "kill": 2, "stop": 1, "kill all": 1, "return": 5,
		"pause": 2, "cut": 3, "cut raft": 1, "split": 4, "full disk": 1, "heal": 5, "weather": 1, "calm": 2,
	}.draw(rng, cmp.Or(steps, 10+rng.IntN(11)))
}

// upgrade restarts a node with a later release. Two in five of the old ones first get one that cannot close the cluster.
func (w *world) upgrade(s *Step) {
	n := pick(w.which(func(n *node) bool { return n.running() && n.release != finalRelease }), s.A)
	switch {
	case n == nil:
	case !n.release.upgraded && s.B%5 == 0:
		w.restartAs(n, heldRelease)
	case !n.release.upgraded && !n.release.hasKey && s.B%5 == 1:
		w.restartAs(n, insecureRelease)
	default:
		w.restartAs(n, finalRelease)
	}
}

// rollBack restarts a member with the old release, as long as the protocol allows that.
func (w *world) rollBack(s *Step) {
	n := pick(w.which(func(n *node) bool { return n.up() && n.release.upgraded }), s.A)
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

func (w *world) protocolHasRisen() bool { return w.committed.latest.Supports(state.Protocol15) }

// releaseFor returns what a node starts with. A new member needs the key, and an upgrade is irreversible once the
// protocol has risen.
func (w *world) releaseFor(n *node, hasData bool) release {
	joins := !hasData && len(w.engines) > 0
	tooOld := n.installed.maxProtocol != 0 && w.protocolHasRisen()
	if w.cfg.Upgrade != 0 && (joins || tooOld) {
		n.installed = finalRelease
	}
	return n.installed
}

// completeUpgrade upgrades the remaining nodes one by one, and requires the cluster to close.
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
		for _, n := range w.nodes {
			if !n.left && !n.closed {
				return fmt.Sprintf("%s has not closed, at the key stage %d", n.name, n.gossip.KeyStage())
			}
		}
		return ""
	})
	if problem != "" {
		w.fail("access: %v after every node has got the key, %s", quietFor, problem)
	}
}

// checkAccess checks who admits whom during an upgrade. It also ends the processes whose rollback came too late.
func (w *world) checkAccess() {
	if w.cfg.Upgrade == 0 {
		return
	}
	w.mayClose = w.mayClose || w.protocolHasRisen() && w.everyMemberHasTheKey()
	for _, n := range w.which((*node).running) {
		if n.release.maxProtocol != 0 && w.protocolHasRisen() {
			w.logf("%s is killed, because the protocol has risen", n.name)
			n.kill()
			continue
		}
		if n.release.upgraded && n.release.hasKey {
			w.check(n.accessProblem())
		}
		w.check(w.refusalProblem(n))
	}
}

// everyMemberHasTheKey reports whether each member's admitted process has the key, or a later one does.
func (w *world) everyMemberHasTheKey() bool {
	return !slices.ContainsFunc(w.nodes, func(n *node) bool {
		m, isMember := w.committed.latest.Member(n.name)
		return isMember && n.keyedBoot < m.Boot
	})
}

// accessProblem checks that an upgraded node with the key closes no earlier than its cluster may, and stays closed.
func (n *node) accessProblem() string {
	w, stage := n.w, n.gossip.KeyStage()
	plaintext := w.net.keyUse(n.name).acceptsPlaintext()
	apiClosed := n.up() && n.access.IsClosed() && stage != gossip.KeyUndecided // a new node is closed until it knows better
	switch {
	case plaintext && w.cfg.Upgrade == KeyedToKeyed:
		return fmt.Sprintf("access: %s accepts plaintext, although every member has always had the key", n.name)
	case n.closed && (plaintext || !n.access.IsClosed()):
		return fmt.Sprintf("access: %s is open again (plaintext: %t)", n.name, plaintext)
	case !w.mayClose && apiClosed:
		return fmt.Sprintf("access: %s has closed its API too early", n.name)
	case !w.mayClose && stage == gossip.KeyRequired && w.cfg.Upgrade == KeylessToKeyed:
		return fmt.Sprintf("access: %s requires the key too early", n.name)
	}
	if apiClosed && !plaintext && !n.access.saveFails.Load() && !n.closed {
		w.logf("%s has closed", n.name)
		n.closed = true
	}
	return ""
}

// othersHaveClosed reports whether a new node joins a closed cluster.
func (w *world) othersHaveClosed(n *node) bool {
	return w.mayClose && !slices.ContainsFunc(w.nodes, func(other *node) bool { return other != n && !other.left && !other.closed })
}

// refusalProblem checks that a node does not keep refusing a member without the key which it can reach. A node that
// started without data believes only holders of the key, so it may have to wait for one.
func (w *world) refusalProblem(n *node) string {
	refused := pick(w.which(func(other *node) bool {
		_, isMember := w.committed.latest.Member(other.name)
		keyless := isMember && other.running() && !other.release.hasKey
		return keyless && w.net.refuses(pair{n.name, other.name}) && w.net.greets(n.name, other.name)
	}), 0)
	waitsForHolder := !n.gossip.Meta().HasData && n.gossip.KeyStage() == gossip.KeyUndecided
	if refused == nil || waitsForHolder || n.refusesSince.IsZero() {
		n.refusesSince = time.Now()
	}
	if time.Since(n.refusesSince) > recovers {
		return fmt.Sprintf("access: %s has refused the member %s for %v", n.name, refused.name, recovers)
	}
	return ""
}
