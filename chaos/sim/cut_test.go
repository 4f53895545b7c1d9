package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/member"
)

// withStripedCluster runs a scenario on a settled cluster with relays and a striped partition.
// The scenario gets the leader first, then the other nodes.
func withStripedCluster(t *testing.T, size int, scenario func(w *world, nodes []*node)) {
	inBubble(t, func(t *testing.T) {
		w := newWorld(Config{Seed: uint64(size), Nodes: size, Engines: size, Partitions: 4, Replicas: 2, Stripes: true, Relays: true})
		w.counts.Steps = map[string]int{}
		w.begin()
		w.traffic(recovers)
		for i := 0; i < 20 && w.view().StripedPartitions() == 0; i++ {
			w.widen(&Step{A: i})
			w.traffic(500 * time.Millisecond)
		}
		if w.view().StripedPartitions() == 0 {
			w.fail("no partition is striped")
		}
		first := w.named(leader(w))
		scenario(w, append([]*node{first}, w.which(func(n *node) bool { return n != first })...))
		if !w.failed() {
			w.finish()
		}
		w.end()
		for _, f := range w.mu.failures {
			t.Error(f)
		}
	})
}

// wantComplete requires unmarked responses from the nodes, and progress of every stream.
func (w *world) wantComplete(nodes []*node) {
	var before []int
	for _, e := range w.engines {
		before = append(before, e.acked().state)
	}
	for round := range 2 * numPrompts {
		w.traffic(2 * tServe / (2 * numPrompts))
		for _, n := range nodes {
			if a, err := n.ask(context.Background(), w.prompts[round%numPrompts]); err != nil || a.Partial || a.Stale {
				w.fail("%s responded %+v, %v", n.name, a.Completeness, err)
			}
		}
	}
	for i, e := range w.engines {
		if e.acked().state <= before[i] {
			w.fail("nothing of engine %s reached all its owners", e.id)
		}
	}
}

func (w *world) wantIsolation(want string, nodes ...*node) {
	for _, n := range nodes {
		if got, detail := n.member.Isolation(); got != want {
			w.fail("isolation of %s is %q (%s), want %q", n.name, got, detail, want)
		}
	}
}

func TestCutPairIsBypassed(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, c := range []struct {
		name           string
		size, from, to int // node 0 leads
		planes         plane
		both           bool
	}{
		{"followers", 3, 1, 2, allPlanes, true},
		{"followers, links one way", 5, 1, 2, planeLinks, false},
		{"leader to follower, links", 3, 0, 1, planeLinks, false},
		{"follower to leader, links", 3, 1, 0, planeLinks, false},
		{"leader and follower", 3, 0, 1, allPlanes, true},
		{"leader and follower of five", 5, 0, 1, allPlanes, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			withStripedCluster(t, c.size, func(w *world, nodes []*node) {
				from, to := nodes[c.from].name, nodes[c.to].name
				w.net.setCut(from, to, c.planes)
				if c.both {
					w.net.setCut(to, from, c.planes)
				}
				w.changed()
				w.traffic(2 * tServe)
				w.wantComplete(nodes)
				w.wantIsolation("", nodes...)
				for _, n := range nodes {
					cuts := n.member.CutLinks()
					if len(cuts) != 2 || !slices.ContainsFunc(cuts, func(c member.CutLink) bool { return c.From == from && c.To == to && c.Via != "" }) {
						w.fail("%s reports the cuts %+v", n.name, cuts)
					}
				}
				w.healAll()
				w.traffic(time.Second)
				if cuts := nodes[0].member.CutLinks(); len(cuts) > 0 {
					w.fail("cuts after the repair: %+v", cuts)
				}
			})
		})
	}
}

func TestIsolatedNodeReportsIsolation(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, c := range []struct {
		victim int
		planes plane
		want   string
	}{
		{0, planeLinks, member.Isolated},
		{1, planeLinks, member.Isolated},
		{1, planeRaft, member.Isolated},
		{1, allPlanes, member.NoQuorum}, // the same to it as the death of the others
	} {
		t.Run(fmt.Sprint(c.planes, " of node ", c.victim), func(t *testing.T) {
			withStripedCluster(t, 3, func(w *world, nodes []*node) {
				victim := nodes[c.victim]
				w.net.isolate(victim.name, c.planes)
				w.changed()
				w.traffic(4 * tServe)
				others := slices.Delete(nodes, c.victim, c.victim+1)
				w.wantIsolation(c.want, victim)
				w.wantIsolation("", others...)
				w.wantComplete(others)
			})
		})
	}
}

// Two of five nodes reach each other, and neither may defer to the other.
func TestWithoutAQuorumEveryResponseIsStale(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	withStripedCluster(t, 5, func(w *world, nodes []*node) {
		for _, n := range nodes[2:] {
			n.kill()
		}
		w.traffic(tServe + slack)
		w.wantIsolation(member.NoQuorum, nodes[:2]...)
		for _, n := range nodes[:2] {
			for _, p := range w.prompts {
				if a, err := n.ask(context.Background(), p); err != nil || !a.Stale {
					w.fail("%s responded %+v, %v", n.name, a.Completeness, err)
				}
			}
		}
	})
}
