package control

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestOnlyLiveNodesHandOver(t *testing.T) {
	health := map[string]plan.Health{"live": plan.Alive, "dead": plan.Dead}
	v := &state.View{Assignments: map[uint64]state.Assignment{0: {Node: "dead"}}}
	var cmds []state.Command
	for source := range uint64(2 * maxHandovers) {
		if source > 1 { // source 1 has no ingest node
			v.Assignments[source] = state.Assignment{Node: "live"}
		}
		cmds = append(cmds, state.Command{Assign: &state.Assign{Source: source, Node: "next"}})
	}
	got := offerInstead(v, health, maxHandovers, cmds)
	if len(got) != 2+maxHandovers {
		t.Fatalf("%d commands, want two failovers and %d offers", len(got), maxHandovers)
	}
	for i, c := range got {
		if (c.Handover != nil) != (i > 1) {
			t.Errorf("source %d: %+v", i, c)
		}
	}
}

func never(string) bool { return false }

func TestOverdueHandovers(t *testing.T) {
	health := map[string]plan.Health{"a": plan.Alive, "b": plan.Alive, "c": plan.Dead}
	s := state.New()
	apply := func(c state.Command) {
		if err := s.Apply(s.Index()+1, c).Err(); err != nil {
			t.Fatal(err)
		}
	}
	apply(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}, Protocol: state.LowestProtocol})
	for name := range health {
		apply(state.Command{Introduce: &state.Member{Name: name, ServerID: name, Boot: 1}})
	}
	offer := func(to string) *state.View {
		apply(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: to, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://w:1",
		}}})
		apply(state.Command{Handover: &state.AdvanceHandover{Source: s.Index(), AssignmentEpoch: s.Index(), Step: state.HandoverOffer, To: to}})
		return s.View()
	}
	var clock handoverDeadlines
	start := time.Now()
	if got := clock.overdue(start, offer("b"), health, never); len(got) > 0 {
		t.Errorf("a new handover is ended: %+v", got[0].Handover)
	}
	got := clock.overdue(start.Add(handoverTimeout), s.View(), health, never)
	if len(got) != 1 || got[0].Handover.Step != state.HandoverCancel {
		t.Errorf("want the stream to stay at a node that is not stopping, got %+v", got)
	}
	offer("c")
	apply(state.Command{Drain: &state.Drain{Member: "a", Boot: 1}})
	got = clock.overdue(start.Add(handoverTimeout), s.View(), health, never)
	if len(got) != 2 || got[0].Handover.Step != state.HandoverForce || got[1].Handover.Step != state.HandoverCancel {
		t.Errorf("want a forced and a cancelled handover, got %+v", got)
	}
}

func TestLargeStreamsAreHandedOverFewAtATime(t *testing.T) {
	v := &state.View{Assignments: map[uint64]state.Assignment{1: {}, 2: {}}}
	for each, want := range map[uint64]int{0: maxHandovers, 10_000: maxHandovers, 500_000: 4, 50_000_000: 2} {
		held := plan.ByStripe{}
		held.Of(0)[0] = 2 * each
		if got := handoverLimit(v, plan.NewLoads(1, held, nil, 0)); got != want {
			t.Errorf("%d streams of %d blocks at once, want %d", got, each, want)
		}
	}
}

func TestReliefIsBoundedByTheSuccessorsBuffers(t *testing.T) {
	for rate, want := range map[float64]int{0: maxHandovers, 30e3: 512, 250e3: 100, 50e6: maxHandovers} {
		if got := reliefLimit(maxHandovers, 2, rate); got != want {
			t.Errorf("%d streams of %v bytes per second at once, want %d", got, rate, want)
		}
	}
}

func TestLargeFleetMovesInLargeBatches(t *testing.T) {
	for sources, want := range map[int]int{100: balanceHandovers, 10_000: 10 * balanceHandovers, 60_000: maxFleetUnits * balanceHandovers} {
		v := &state.View{Assignments: map[uint64]state.Assignment{}}
		for id := range uint64(sources) {
			v.Assignments[id] = state.Assignment{}
		}
		var p pacing
		if limit, free, forBalance := p.handoverBudget(plan.Input{View: v}); forBalance != want || free != limit || limit < want {
			t.Errorf("%d sources: %d of %d may begin, and %d for balance; want %d", sources, free, limit, forBalance, want)
		}
	}
	for _, c := range []struct{ limit, running, want int }{{12, 11, 1}, {120, 66, 54}, {120, 67, 0}, {12, 20, 0}} {
		if got := freeHandovers(c.limit, balanceHandovers, c.running); got != c.want {
			t.Errorf("%d of %d run, and %d may begin; want %d", c.running, c.limit, got, c.want)
		}
	}
}
