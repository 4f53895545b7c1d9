package sim

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// A dead member that is never removed does not slow down Raft commits, however long it stays dead.
func TestDeadMemberDoesNotSlowCommits(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for _, nodes := range []int{3, 5} {
		inBubble(t, func(t *testing.T) {
			w := newWorld(Config{Seed: uint64(nodes), Nodes: nodes, Engines: 1, Partitions: 4, Replicas: 2})
			w.begin()
			w.tick(early)
			lead := leader(w)
			at := w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool { return n.name == lead })]
			decide := func() time.Duration {
				began := time.Now()
				for range 100 {
					r, err := at.member.Control().Propose(context.Background(), state.Command{Abort: new(uint64(1))})
					if err != nil || !errors.Is(r.Err(), state.ErrUnknown) {
						t.Fatal(err, r.Err())
					}
				}
				return time.Since(began)
			}
			all := decide()
			last := w.nodes[nodes-1]
			if last == at {
				last = w.nodes[0]
			}
			last.kill()
			for _, later := range []time.Duration{0, detect, grace, time.Minute} {
				w.tick(later)
				if got := decide(); got > 2*all {
					t.Errorf("%d nodes: 100 decisions take %v, and %v another %v after one has died", nodes, all, got, later)
				}
			}
			w.end()
		})
	}
}

// An ingest node that is cut off serves its own replicas until its lease ends. Its successor must
// acknowledge nothing until then, although the link between them times out sooner.
func TestNoAckWhileFormerIngestNodeMayServe(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for seed := range seeds(60) {
		r := run(t, Config{Seed: seed, Nodes: 2, Engines: 4, Partitions: 4, Replicas: 2, Slow: true}, []Step{
			{"calm", 0, 0, 2*time.Second + time.Duration(seed)*10*time.Millisecond, seed}, {"cut", 0, 0, 900 * time.Millisecond, seed + 100},
			{"stall index", 1, 999, 1500 * time.Millisecond, seed + 200},
		})
		for _, f := range r.Failures {
			t.Errorf("seed %d: %s", seed, f)
		}
	}
}
