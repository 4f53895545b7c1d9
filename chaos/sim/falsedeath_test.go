package sim

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Gossip reports both owners of a partition dead, but at least one responds on its link. The
// failover of the other's stream must keep the incarnation.
func TestFalseDeathClearsNoWorker(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for name, fail := range map[string]func(*world, *node){
		"the ingest node is dead":  func(_ *world, n *node) { n.kill() },
		"the ingest node is alive": (*world).cutGossip,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				w := newWorld(Config{Seed: 1, Nodes: 5, Engines: 5, Partitions: 16, Replicas: 2})
				w.counts.Steps = map[string]int{}
				w.begin()
				w.traffic(time.Second)
				w.tick(15 * time.Second) // a node that has just started waits for dead owners too
				w.traffic(time.Second)
				if before, ingest, owner := streamAndOwners(w); ingest == nil {
					w.fail("no follower ingests a stream and shares a partition with another follower")
				} else {
					fail(w, ingest)
					w.cutGossip(owner)
					w.changed()
					w.traffic(detect + tServe)
					w.wantFailedOver(before, ingest)
					w.finish()
				}
				w.end()
				for _, f := range w.mu.failures {
					t.Error(f)
				}
			})
		})
	}
}

// A node adopts a stream without an owner that only appears dead, and fails before it has resynced that owner.
// The owner's replica and cursor are old but valid, so the second failover must keep the incarnation.
func TestSecondFailoverClearsNoWorker(t *testing.T) {
	testtier.System.Require(t)
	for name, fail := range map[string]func(*world, *node){
		"the ingest node is dead":  func(_ *world, n *node) { n.kill() },
		"the ingest node is alive": (*world).cutGossip,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 1, Partitions: 2, Replicas: 2, Pinned: true, Log: testLog()}, false, func(w *world) {
				others := w.which(func(n *node) bool { return n.name != leader(w) })
				before := w.view().Catalog.Sources()[0]
				w.commit(state.Command{Assign: &state.Assign{Source: before.ID, Node: others[2].name}})
				ingest, owner := others[0], others[1]
				w.place(0, ingest, owner)
				w.place(1, others[2], owner)
				w.place(1, others[2], w.named(leader(w))) // each new ingest node tells the former owner to free its replica
				w.tick(15 * time.Second)                  // a node that has just started waits for dead owners too

				w.cutGossip(owner)
				w.changed()
				w.traffic(detect + 100*time.Millisecond)
				w.commit(state.Command{Assign: &state.Assign{Source: before.ID, Node: ingest.name}})
				fail(w, ingest)
				w.changed()
				w.tick(detect - time.Millisecond)
				for _, n := range w.which(func(n *node) bool { return n != ingest }) {
					w.net.setCut(owner.name, n.name, 0)
					w.net.setCut(n.name, owner.name, 0)
				}
				w.changed()
				w.traffic(2 * tServe)
				w.wantFailedOver(before, ingest)
			})
		})
	}
}

// A node that no longer owns any replica of a slot still has its last cursor. A replay from there would clear the
// worker once the engine's buffer has moved on.
func TestFailoverIgnoresAFormerOwnersCursor(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 1, Partitions: 1, Replicas: 2, Pinned: true, Log: testLog()}, false, func(w *world) {
		others := w.which(func(n *node) bool { return n.name != leader(w) })
		before := w.view().Catalog.Sources()[0]
		w.commit(state.Command{Assign: &state.Assign{Source: before.ID, Node: others[0].name}})
		w.place(0, others[0], others[2])
		w.place(0, others[0], others[1])
		w.traffic(3 * tServe)
		w.tick(time.Second) // the owners get the last batch's cursor
		earlier, _ := others[1].member.Node().Ingest().Totals()
		w.proposeAtLeader(state.Command{Assign: &state.Assign{Source: before.ID, Node: others[1].name}})
		w.tick(time.Second)
		w.wantFailedOver(before, others[0])
		if now, _ := others[1].member.Node().Ingest().Totals(); now.ReplayedBatches != earlier.ReplayedBatches {
			w.fail("the failover of an idle stream replayed %d batches", now.ReplayedBatches-earlier.ReplayedBatches)
		}
	})
}

// wantFailedOver requires that a stream has left a node and caught up in the same incarnation.
func (w *world) wantFailedOver(before catalog.Source, from *node) {
	v := w.view()
	after, _ := v.Catalog.Source(before.ID)
	if r, to := after.Ranks[0], v.Assignment(before.ID).Node; to == from.name || r.CatchingUp || r.Incarnation != before.Ranks[0].Incarnation {
		w.fail("%s had incarnation %d; now %s has %d, catching up: %t%s", from.name, before.Ranks[0].Incarnation, to, r.Incarnation, r.CatchingUp,
			w.reasonOf(to, &engine{id: before.Worker}))
	}
}

// commit proposes a command, and gives it a second of traffic to take effect.
func (w *world) commit(c state.Command) {
	w.proposeAtLeader(c)
	w.traffic(time.Second)
}

func (w *world) proposeAtLeader(c state.Command) {
	w.background(time.Second, w.named(leader(w)), func(ctx context.Context, p *process) error { return w.propose(ctx, p, c) }, func(err error) {
		if err != nil {
			w.fail("propose %+v: %v", c, err)
		}
	})
}

// place moves both replicas of a partition to the given nodes.
func (w *world) place(partition uint32, a, b *node) {
	for _, to := range []*node{a, b} {
		if v := w.view(); v.Owned(partition, to.name) == 0 {
			owners := v.Owners[partition]
			drop := owners[slices.IndexFunc(owners, func(o state.Owner) bool { return o.Name != a.name && o.Name != b.name })]
			w.commit(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: partition, To: to.name, Drop: drop.Name}}}})
		}
	}
}

// A node that is cut off from Raft misses the failover of its stream and finds its replicas out of
// sync. Its request for a new incarnation must not take effect when the network partition ends.
func TestOutdatedNodeDoesNotRenewAStream(t *testing.T) {
	withStripedCluster(t, 3, func(w *world, nodes []*node) {
		v := w.view()
		sources := v.Catalog.Sources()
		s := sources[slices.IndexFunc(sources, func(s catalog.Source) bool { return v.Assignment(s.ID).Node != nodes[0].name })]
		old := w.named(v.Assignment(s.ID).Node)
		assignment := func() state.Assignment { return nodes[0].member.Control().View().Assignment(s.ID) }
		w.net.isolate(old.name, planeRaft)
		w.changed()
		w.traffic(4 * tServe)
		before := assignment()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		w.healAll()
		err := old.member.Node().Renew(ctx, s.Group.ID, s.Ranks[0].Slot, s.Ranks[0].Incarnation)
		if after := assignment(); before.Node == old.name || after != before {
			w.fail("the assignment went from %+v to %+v when %s renewed the stream: %v", before, after, old.name, err)
		}
	})
}

// cutGossip cuts a node off from gossip. Unlike isolate, it keeps earlier cuts.
func (w *world) cutGossip(n *node) {
	for _, other := range w.nodes {
		w.net.setCut(n.name, other.name, planeGossip)
		w.net.setCut(other.name, n.name, planeGossip)
	}
}

// streamAndOwners returns a stream and two followers that are the only owners of a partition.
// The first follower ingests the stream.
func streamAndOwners(w *world) (_ catalog.Source, ingest, other *node) {
	v, lead := w.view(), leader(w)
	for _, s := range v.Catalog.Sources() {
		for _, owners := range v.Owners {
			i := slices.IndexFunc(owners, func(o state.Owner) bool { return o.Name == v.Assignment(s.ID).Node })
			if len(owners) == 2 && i >= 0 && owners[0].Name != lead && owners[1].Name != lead {
				return s, w.named(owners[i].Name), w.named(owners[1-i].Name)
			}
		}
	}
	return catalog.Source{}, nil, nil
}
