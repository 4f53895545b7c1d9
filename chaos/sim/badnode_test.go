package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestBadNodes(t *testing.T) {
	if total, n := schedules(t, badNodes, flagSchedules()/12); n >= 10 && total.Quarantines == 0 {
		t.Errorf("no node was quarantined: %+v", total)
	}
}

func TestClocks(t *testing.T) { schedules(t, faultyClocks, flagSchedules()/12) }

// A node gains 0.6 s at chrony's limit of 83 ms a second, and then a whole second.
func TestClockCorrectionIsNoPressure(t *testing.T) {
	testtier.System.Require(t)
	cfg := Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 2, Replicas: 2, Bandwidth: 100 * engineRate, Whole: true, Unpressed: true}
	inWorld(t, cfg, false, func(w *world) {
		for _, gain := range []time.Duration{600 * time.Millisecond, time.Second} {
			w.nodes[1].clock.change(0, 1.0/12)
			w.traffic(12 * gain)
			w.nodes[1].clock.change(0, 0)
			w.traffic(2 * time.Second)
		}
	})
}

// With round trips of 50 ms a handover takes over 0.2 s, and is marked for that reason alone. Without distance it is unmarked.
func TestDistanceSlowsAHandover(t *testing.T) {
	testtier.System.Require(t)
	for _, far := range []bool{false, true} {
		cfg := Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 2, Replicas: 2, Whole: true, Unpressed: true}
		inWorld(t, cfg, false, func(w *world) {
			if far {
				w.far(nil)
			}
			w.traffic(recovers)
			source := w.view().Catalog.Sources()[0].ID
			from := w.view().Assignment(source)
			successor := w.which(func(n *node) bool { return n.name != from.Node })[0]
			before := w.tally.late.Load()
			w.proposeAtLeader(state.Command{Handover: &state.AdvanceHandover{Source: source, AssignmentEpoch: from.AssignmentEpoch, Step: state.HandoverOffer, To: successor.name}})
			w.traffic(2 * time.Second)
			if w.view().Assignment(source).AssignmentEpoch == from.AssignmentEpoch {
				w.fail("far %t: the stream has not moved", far)
			}
			if marked := w.tally.late.Load() - before; (marked > 0) != far {
				w.fail("far %t: %d responses are marked", far, marked)
			}
		})
	}
}

func roomyCluster(seed uint64) Config {
	return Config{Seed: seed, Nodes: 4, Engines: 12, Partitions: 4, Replicas: 2, Bandwidth: 10 * engineRate, Log: testLog()}
}

func follower(w *world) string {
	return w.which(func(n *node) bool { return n.name != leader(w) })[0].name
}

// workOf returns what a node still has that a quarantine takes, or "".
func (w *world) workOf(victim *node) string {
	v := w.view()
	for _, a := range v.AllAssignments() {
		if a.Node == victim.name {
			return victim.name + " has streams"
		}
	}
	for p := range v.Owners {
		if v.Owned(uint32(p), victim.name) != 0 {
			return victim.name + " has replicas"
		}
	}
	if leader(w) == victim.name {
		return victim.name + " leads"
	}
	return ""
}

// requireUnmarkedBeside fails unless the other nodes respond without marks.
func (w *world) requireUnmarkedBeside(victims ...*node) {
	w.within(5*time.Second, func() string {
		for _, n := range w.which(func(n *node) bool { return !slices.Contains(victims, n) && n.up() }) {
			if backlogs := n.member.AppendBacklogs(nil); len(backlogs) > 0 {
				return fmt.Sprintf("%s reports backlogs: %+v", n.name, backlogs)
			}
			if a, err := n.ask(context.Background(), w.prompts[0]); err != nil || a.Partial || a.Stale {
				return fmt.Sprintf("%s responds with %+v, %v", n.name, a, err)
			}
		}
		return ""
	})
}

func TestSlowNodeIsQuarantinedAndReturnsInSteps(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for seed, who := range []func(*world) string{follower, leader} {
		inWorld(t, roomyCluster(uint64(seed)), false, func(w *world) {
			w.traffic(3 * time.Second)
			victim, incarnations := w.named(who(w)), w.counts.Incarnations
			victim.setBandwidth(w.cfg.Bandwidth / 6)
			w.within(15*time.Second, func() string { return w.workOf(victim) })
			w.requireUnmarkedBeside(victim)
			quarantine := func() state.Quarantine { m, _ := w.view().Member(victim.name); return m.Quarantine }
			if _, reason, _ := victim.member.Ready(); quarantine().Cause != "network" || reason != member.NotReadyQuarantined {
				w.fail("%s has the quarantine %+v, and is not ready because %q", victim.name, quarantine(), reason)
			}
			w.healAll()
			var shares []float64
			w.within(quietFor, func() string {
				if shares = slices.Compact(append(shares, quarantine().Share())); quarantine().IsZero() {
					return ""
				}
				return "it has not returned"
			})
			if !slices.Equal(shares, []float64{0, 0.25, 0.5, 0.75, 1}) || w.counts.Incarnations != incarnations || w.counts.Quarantines != 1 {
				w.fail("shares %v, %d workers cleared, %d quarantines", shares, w.counts.Incarnations-incarnations, w.counts.Quarantines)
			}
		})
	}
}

// No other node's network could carry this node's share of the events, so none can measure whether it is repaired.
func TestLargeNodeReturnsAmongSmallOnes(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	cfg := Config{
		Seed:       2,
		Nodes:      5,
		Engines:    16,
		Partitions: 8,
		Replicas:   2,
		Bandwidth:  25 * engineRate,
		Weights:    map[string]float64{"n3": 4},
		StuckAfter: 5 * time.Second,
	}
	inWorld(t, cfg, false, func(w *world) {
		large := w.named("n3")
		for _, small := range w.which(func(n *node) bool { return n != large }) {
			small.setBandwidth(62 * engineRate / 10)
		}
		quarantine := func() string {
			m, _ := w.view().Member(large.name)
			return m.Quarantine.Cause
		}
		w.traffic(15 * time.Second)
		large.setBandwidth(2 * engineRate)
		w.traffic(30 * time.Second)
		if cause := quarantine(); cause != "network" {
			w.fail("the slow node has the quarantine %q", cause)
		}
		large.setBandwidth(cfg.Bandwidth)
		w.within(7*time.Minute, quarantine) // the longest backoff, and the climb

		// The final checks expect equal nodes.
		w.healAll()
		clear(cfg.Weights)
		large.kill()
		w.traffic(time.Second)
	})
}

// A trial with streams would mark responses, and the node would fail it.
func TestNodeGetsNoWorkWhileItsCardIsTooSlow(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, roomyCluster(2), false, func(w *world) {
		w.traffic(3 * time.Second)
		victim := w.named(follower(w))
		victim.setBandwidth(w.cfg.Bandwidth / 6)
		w.within(15*time.Second, func() string { return w.workOf(victim) })
		w.requireUnmarkedBeside(victim)
		for end := time.Now().Add(20 * w.stuckAfter()); time.Now().Before(end) && !w.failed(); w.traffic(time.Second) {
			if m, _ := w.view().Member(victim.name); !m.Quarantine.Isolated() || m.Stuck != "" {
				w.fail("%s has the quarantine %+v, and is stuck because %q", victim.name, m.Quarantine, m.Stuck)
			}
		}
		deficits, err := w.named(leader(w)).member.Control().Deficits(context.Background())
		if d := deficits[victim.name]; err != nil || d.Cause != "quarantined" || !strings.Contains(d.Reason, "network is still too slow") {
			w.fail("the leader explains it with %+v, %v", d, err)
		}
		w.healAll()
		w.within(4*w.stuckAfter(), func() string {
			if m, _ := w.view().Member(victim.name); m.Quarantine.Isolated() {
				return "it has not begun to return"
			}
			return ""
		})
	})
}

func TestLeaderWithAHungDiskIsReplaced(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 4, Partitions: 4, Replicas: 2, Log: testLog()}, false, func(w *world) {
		w.traffic(3 * time.Second)
		victim, other := w.named(leader(w)), w.named(follower(w))
		w.hangDisk(&Step{A: slices.Index(w.nodes, victim)})
		registered := make(chan error, 1)
		w.background(10*time.Second, other, func(ctx context.Context, p *process) error {
			spare := w.engines[0].registration()
			spare.Worker, spare.Endpoint, spare.ReplayEndpoint = "spare", "nowhere", ""
			return errors.Join(p.member.Node().Register(ctx, spare), p.member.Node().Unregister(ctx, catalog.Unregistration{Worker: "spare", Model: spare.Group.Model}))
		}, func(err error) { registered <- err })
		w.traffic(10 * time.Second)
		if err := <-registered; err != nil {
			w.fail("registration: %v", err)
		}
		w.requireUnmarkedBeside(victim)
		m, _ := w.view().Member(victim.name)
		if _, reason, _ := victim.member.Ready(); m.Quarantine.Cause != "disk" || !strings.Contains(m.Stuck, "disk") || reason != member.NotReadyDiskStalled {
			w.fail("%s has the quarantine %+v, is stuck because %q, and is not ready because %q", victim.name, m.Quarantine, m.Stuck, reason)
		}
		// Raft's main goroutine hangs, so the node still takes itself for the leader.
		term := w.raft.term()
		if w.traffic(6 * time.Second); w.raft.term() != term {
			w.fail("%s causes elections: term %d, was %d", victim.name, w.raft.term(), term)
		}
	})
}

func TestFullClusterQuarantinesNoNode(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, roomyCluster(1), false, func(w *world) {
		w.traffic(3 * time.Second)
		for _, n := range w.nodes {
			n.setBandwidth(3 * engineRate * 10 / 13)
		}
		for end := time.Now().Add(15 * time.Second); time.Now().Before(end) && !w.failed(); w.traffic(100 * time.Millisecond) {
			if i := slices.IndexFunc(w.view().Members, func(m state.Member) bool { return m.Stuck != "" || !m.Quarantine.IsZero() }); i >= 0 {
				w.fail("%+v", w.view().Members[i])
			}
		}
		if len(w.nodes[0].member.AppendBacklogs(nil)) == 0 {
			w.fail("the cluster is not full")
		}
	})
}

func (r *raftNet) term() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.term
}

// A member that has relapsed twice waits longer than the cluster may take to converge. The final checks must allow
// that time also if nodes have dropped blocks.
func TestLongestBackoffEndsAfterAMemoryLimit(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	cfg := Config{Seed: 1, Nodes: 4, Engines: 2, Partitions: 4, Replicas: 2, Budgets: slices.Repeat([]int{ampleBlocks}, maxNodes), Log: testLog()}
	inWorld(t, cfg, false, func(w *world) {
		w.traffic(grace)
		w.memoryLimit.exceeded.Store(new("the test drops blocks"))
		victim, _ := w.view().Member(follower(w))
		for _, cause := range []string{"cpu", "", "cpu", "", "cpu"} {
			w.commit(state.Command{Quarantine: &state.SetQuarantine{Member: victim.Name, Boot: victim.Boot, To: state.Quarantine{Cause: cause}}})
		}
	})
}
