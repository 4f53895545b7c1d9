package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// early is the extra time that a failover may take just after the nodes have started. The new ingest node
// then waits for silent owners and new links, which may still be coming up.
const early = 4 * time.Second

// When a node leaves, stops or dies, its streams are reassigned and catch up without waiting for it.
func TestStreamsRecoverQuickly(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		nodes int
		most  time.Duration
		do    func(w *world, n *node)
	}{
		{"leave, one is left", 2, 500 * time.Millisecond, requestLeave},
		{"leave", 3, 500 * time.Millisecond, requestLeave},
		{"stop", 3, 500 * time.Millisecond, func(_ *world, n *node) { n.shutDown() }}, // even if it was the leader
		{"stop, with much to write", 3, 500 * time.Millisecond, func(_ *world, n *node) { n.disk.SetFileDelay(8 * time.Second); n.shutDown() }},
		{"kill", 3, 3 * time.Second, func(_ *world, n *node) { n.kill() }}, // includes failure detection
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range seeds(5) {
				inBubble(t, func(t *testing.T) { checkStreamRecovery(t, seed, c.nodes, c.most, c.do) })
			}
		})
	}
}

// stopAfterACommand stops the leader just after a commit, which Raft alone would tell an idle follower only after
// commitTimeout or more.
func stopAfterACommand(t *testing.T, seed uint64) []string {
	const commitTimeout = heartbeat / 4
	cfg := Config{Seed: seed, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Log: testLog()}
	return failuresOf(t, cfg, false, func(w *world) {
		former := w.named(leader(w))
		follower := w.which(func(n *node) bool { return n != former })[0]
		w.proposeAtLeader(state.Command{Assign: &state.Assign{Source: sourceOf(w.view(), w.engines[0]), Node: follower.name}})
		w.traffic(recovers) // the drain then needs no command, which would announce the commit too
		w.background(time.Second, former, func(ctx context.Context, p *process) error {
			return w.propose(ctx, p, state.Command{Abort: new(uint64(1))})
		}, func(error) {}) // it commits without an effect
		w.tick(5 * time.Millisecond)
		former.shutDown()
		w.tick(commitTimeout - 5*time.Millisecond)
		successors := w.which(func(n *node) bool { return n != former && n.leads.Load() })
		w.check(unless(len(successors) > 0, "the leader has no successor yet"))
	})
}

func TestStoppingLeaderHandsOverAtOnce(t *testing.T) {
	t.Parallel()
	for _, f := range stopAfterACommand(t, 1) {
		t.Error(f)
	}
}

// replaceTheLeaderUnheard lets a voter succeed a dead leader, while its messages do not reach the voter that is the first
// to ask for an election once gossip reports the death.
func replaceTheLeaderUnheard(t *testing.T, seed uint64) []string {
	cfg := Config{Seed: seed, Nodes: 5, Engines: 1, Partitions: 4, Replicas: 2, Log: testLog()}
	return failuresOf(t, cfg, true, func(w *world) {
		dead := w.named(leader(w))
		others := w.which(func(n *node) bool { return n != dead })
		asker, successor := others[0], others[1]
		w.tick(time.Second) // the logs become equal
		w.net.setCut(successor.name, asker.name, planeRaft)
		dead.kill()
		w.raft.timeOut(successor.name)
		w.tick(heartbeat)
		w.check(unless(successor.leads.Load(), successor.name+" has not won"))
		w.traffic(detect + time.Second)
		w.check(unless(successor.leads.Load(), successor.name+" has been deposed"))
	})
}

func TestDeadLeaderDoesNotCostItsSuccessorTheLeadership(t *testing.T) {
	t.Parallel()
	for _, f := range replaceTheLeaderUnheard(t, 1) {
		t.Error(f)
	}
}

// requestLeave asks a node to leave the cluster.
func requestLeave(w *world, n *node) {
	n.leaving = true
	w.background(5*time.Second, n, func(ctx context.Context, p *process) error {
		return p.member.Control().BeginLeave(ctx, n.name)
	}, func(error) {})
}

// missingVoter names a node that does not know three voters yet. A new cluster promotes them one at a time, and survives
// no failure before the last.
func (w *world) missingVoter() string {
	for _, n := range w.nodes {
		servers := w.committed.configurationIn(n.log).Servers
		if len(servers) < 3 || slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter }) {
			return n.name + " knows fewer than three voters"
		}
	}
	return ""
}

func checkStreamRecovery(t *testing.T, seed uint64, nodes int, most time.Duration, do func(*world, *node)) {
	w := newWorld(Config{Seed: seed, Nodes: nodes, Engines: 3, Partitions: 4, Replicas: 2, Log: testLog()})
	w.counts.Steps = map[string]int{}
	w.begin()
	w.rng = rand.New(rand.NewPCG(seed, 5))
	var victim *node
	w.awaitAll(5*time.Second, func() string {
		v := w.view()
		for _, n := range w.nodes {
			if n.name == v.Assignment(v.Catalog.Sources()[0].ID).Node {
				victim = n
				return ""
			}
		}
		return "nobody reads"
	})
	if seed%2 == 0 {
		w.traffic(early)
	} else {
		most += early
	}
	if nodes == 3 && w.missingVoter() != "" {
		if problem := w.awaitAll(time.Second, w.missingVoter); problem != "" {
			w.fail("%s", problem)
		}
	}
	do(w, victim)
	began := time.Now()
	left := func() string {
		v := w.view()
		for _, s := range v.Catalog.Sources() {
			if v.Assignment(s.ID).Node == victim.name {
				return "a source is still read by who goes"
			}
			if s.Ranks[0].CatchingUp {
				return "a source is not whole"
			}
		}
		return ""
	}
	for time.Since(began) < 20*time.Second && left() != "" && !w.failed() {
		w.traffic(time.Millisecond)
	}
	if took := time.Since(began); took > most {
		t.Errorf("seed %d: it took %v, want %v at most (%s)", seed, took, most, left())
	}
	w.end()
	for _, f := range w.mu.failures {
		t.Error(f)
	}
}
