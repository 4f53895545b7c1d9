package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The report of a loss outlives the ingest node, and in the end every process that witnessed it.
func TestEventsLostSurvivesFailovers(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2}, false, func(w *world) {
		unreported := func() string {
			for _, n := range w.up() {
				if got := n.doubts(w.engines[0]); got&catalog.DoubtEventsLost == 0 {
					return fmt.Sprintf("%s reports the doubts %q", n.name, got)
				}
			}
			return ""
		}
		w.engineLoses(&Step{})
		w.within(10*time.Second, unreported)
		for _, n := range w.nodes {
			w.tick(3 * time.Second) // without traffic, whose evictions would end the doubt
			n.kill()
			w.tick(5 * time.Second) // its stream fails over
			w.within(time.Second, unreported)
			if w.failed() {
				return
			}
			w.restart(n)
		}
	})
}

// Nothing but the catalog remembers dropped blocks across planned restarts of one node and of all.
func TestDoubtSurvivesRestarts(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2}, false, func(w *world) {
		e := w.engines[0]
		differs := func(want catalog.Doubts) func() string {
			return func() string {
				for _, n := range w.up() {
					if got := n.doubts(e); got != want {
						return fmt.Sprintf("%s reports the doubts %q, want %q", n.name, got, want)
					}
				}
				return ""
			}
		}
		w.traffic(2 * time.Second)
		w.within(time.Second, differs(0))
		w.tick(time.Second) // no query is under way
		for _, n := range w.up() {
			go n.halveCaches()
		}
		w.tick(staleness)
		w.check(differs(catalog.DoubtMemoryLimit)())
		incarnations := w.incarnationIDs()
		for _, nodes := range [][]*node{w.nodes[:1], w.nodes[1:2], w.nodes[2:], w.nodes} {
			for _, n := range nodes {
				n.shutDown()
			}
			for _, n := range nodes {
				w.await(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
			}
			for _, n := range nodes {
				w.restart(n)
			}
			w.tick(10 * time.Second)
			if !slices.Equal(incarnations, w.incarnationIDs()) {
				w.fail("the worker has started over")
			}
			w.check(differs(catalog.DoubtMemoryLimit)())
		}
		e.restart()
		w.batch(e)
		w.tick(5 * time.Second)
		w.check(differs(0)())
	})
}

// halveCaches limits the ranks that the node ingests to half of the largest one, as an owner without memory would.
func (n *node) halveCaches() {
	ctx := context.Background()
	ingest := n.member.Node().Ingest()
	if sizes := ingest.CacheSizes(ctx, nil); len(sizes) > 0 {
		ingest.LimitCaches(ctx, slices.Max(sizes)/2, nil)
	}
}
