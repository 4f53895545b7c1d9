package sim

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Gossip reports both owners of a partition dead, but at least one responds on its link. The
// failover of the other's stream must keep the incarnation.
func TestFalseDeathClearsNoWorker(t *testing.T) {
	for name, fail := range map[string]func(*world, *node){
		"the ingest node is dead":  func(_ *world, n *node) { n.kill() },
		"the ingest node is alive": (*world).cutGossip,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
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
					v := w.view()
					after, _ := v.Catalog.Source(before.ID)
					if r := after.Ranks[0]; v.Assignments[before.ID].Node == ingest.name || r.Filling || r.Life != before.Ranks[0].Life {
						w.fail("%s had the rank %+v; now %s has %+v", ingest.name, before.Ranks[0], v.Assignments[before.ID].Node, r)
					}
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

// A node that is cut off from Raft misses the failover of its stream and finds its replicas out of
// sync. Its request for a new incarnation must not take effect when the network partition ends.
func TestOutdatedNodeDoesNotRenewAStream(t *testing.T) {
	withStripedCluster(t, 3, func(w *world, nodes []*node) {
		v := w.view()
		sources := v.Catalog.Sources()
		s := sources[slices.IndexFunc(sources, func(s catalog.Source) bool { return v.Assignments[s.ID].Node != nodes[0].name })]
		old := w.named(v.Assignments[s.ID].Node)
		assignment := func() state.Assignment { return nodes[0].member.Control().View().Assignments[s.ID] }
		w.net.isolate(old.name, planeRaft)
		w.changed()
		w.traffic(4 * tServe)
		before := assignment()
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		w.healAll()
		err := old.member.Node().Renew(ctx, s.Group.ID, s.Ranks[0].Slot, s.Ranks[0].Life)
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
			i := slices.IndexFunc(owners, func(o state.Owner) bool { return o.Name == v.Assignments[s.ID].Node })
			if len(owners) == 2 && i >= 0 && owners[0].Name != lead && owners[1].Name != lead {
				return s, w.named(owners[i].Name), w.named(owners[1-i].Name)
			}
		}
	}
	return catalog.Source{}, nil, nil
}
