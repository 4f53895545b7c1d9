package plan

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// balanceStreams applies the planned assignments until there are none, and returns their number.
func (w *world) balanceStreams(s Streams) (moved int) {
	for before := -1; moved != before && moved < 10_000; s.Balancing = moved > 0 {
		before = moved
		for _, c := range Next(Input{View: w.s.View(), Health: w.health, MaxRebalanced: 16, Streams: s}) {
			if c.Assign != nil {
				w.must(c)
				moved++
			}
		}
	}
	return moved
}

// measuredFleet registers workers without replay on node a. A tenth of them send half of the events.
func measuredFleet(t *testing.T, workers int) (*world, Streams) {
	w, s := newWorld(t, 4, 2), Streams{Rates: map[uint64]float64{}, Movable: map[uint64]bool{}}
	w.join("a")
	for i := range workers {
		w.must(state.Command{Register: &state.Registration{Registration: catalog.Registration{
			Worker: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://w%d:1", i),
		}}})
		if s.Rates[w.index], s.Movable[w.index] = 1e5, true; i < workers/10 {
			s.Rates[w.index] = 9e5
		}
	}
	w.settle()
	for _, name := range []string{"b", "c", "d"} {
		w.join(name)
	}
	return w, s
}

func TestEventLoadIsBalancedAndComesToRest(t *testing.T) {
	for _, workers := range []int{64, 500} {
		w, s := measuredFleet(t, workers)
		want := func(when string, shares map[string]float64) {
			w.balanceStreams(s)
			loads, total := map[string]float64{}, 0.0
			for id, a := range w.s.View().Assignments {
				loads[a.Node], total = loads[a.Node]+s.Rates[id], total+s.Rates[id]
			}
			for name, share := range shares {
				if got := loads[name] / total / share; math.Abs(got-1) > 0.1 {
					t.Errorf("%d workers, %s: %s has %.2f of its share", workers, when, name, got)
				}
			}
		}
		even := map[string]float64{"a": 0.25, "b": 0.25, "c": 0.25, "d": 0.25}
		want("after a join", even)
		w.health["c"] = Dead
		want("after a failover", map[string]float64{"a": 1. / 3, "b": 1. / 3, "d": 1. / 3})
		w.join("c")
		want("after a return", even)
		random, noisy := rand.New(rand.NewPCG(1, 2)), Streams{Rates: map[uint64]float64{}, Movable: s.Movable}
		for range 50 {
			for _, src := range w.s.View().Catalog.Sources() {
				noisy.Rates[src.ID] = s.Rates[src.ID] * (0.95 + random.Float64()/10)
			}
			if n := w.balanceStreams(noisy); n > 0 {
				t.Fatalf("%d workers: noise moves %d streams", workers, n)
			}
		}
		s.Capacity = map[string]float64{"a": 0.75}
		want("with a slow node", map[string]float64{"a": 0.2})
	}
}

func TestReliefPrecedesReplicas(t *testing.T) {
	w, s := measuredFleet(t, 64)
	if n := w.balanceStreams(Streams{}); n > 0 {
		t.Errorf("%d streams without replay leave a node that reports nothing about them", n)
	}
	for id := range s.Movable {
		s.Movable[id] = id%2 == 0
	}
	s.Behind, s.Relieving = true, true
	cmds := Next(Input{View: w.s.View(), Health: w.health, Hold: true, MaxRebalanced: 16, Streams: s})
	if len(cmds) != 16 || slices.ContainsFunc(cmds, func(c state.Command) bool { return c.Assign == nil || !s.Movable[c.Assign.Source] }) {
		t.Errorf("want 16 moves of current streams and nothing else, got %+v", cmds)
	}
	s.Relieving = false
	if cmds = Next(Input{View: w.s.View(), Health: w.health, Streams: s}); len(cmds) == 0 || cmds[0].Begin == nil {
		t.Errorf("a node that stays behind keeps replicas from being created: %+v", cmds)
	}
}

func TestEmptyPartitionsMoveInOneStep(t *testing.T) {
	for occupied, want := range map[uint32]int{0: 32, 1: emptyMoves, 33: 32} {
		held := ByStripe{}
		for p := range occupied {
			held.Of(p)[0] = 1000
		}
		if got := NewLoads(256, held, nil, 0).MaxMoves(32); got != want {
			t.Errorf("%d moves at once with %d occupied partitions, want %d", got, occupied, want)
		}
	}
}

func (w *world) streamsAt(name string) (n int) {
	for _, a := range w.s.View().Assignments {
		if a.Node == name {
			n++
		}
	}
	return n
}

func TestUnreachableEnginesConcernOnlyTheirMember(t *testing.T) {
	w, s := measuredFleet(t, 64)
	s.Rates = nil
	s.Unreachable = map[string]map[uint64]bool{"b": s.Movable}
	w.balanceStreams(s)
	if b, c := w.streamsAt("b"), w.streamsAt("c"); b != 0 || c != 16 {
		t.Errorf("b reaches no engine and has %d streams; c has %d", b, c)
	}
	w.health["c"] = Dead
	w.register(1000)
	s.Movable = map[uint64]bool{w.index: false} // for balance, b would be offered the engine that it has not tried
	w.balanceStreams(s)
	if n := w.streamsAt("b"); n != 0 {
		t.Errorf("a failover and a registration give b %d streams", n)
	}
}

func TestReroutedStreamsAreRebalanced(t *testing.T) {
	w, s := measuredFleet(t, 64)
	s.Rates = nil
	for id, a := range w.s.View().Assignments {
		w.must(state.Command{Reroute: &state.Reroute{Source: id, AssignmentEpoch: a.AssignmentEpoch, Node: "b"}})
	}
	w.balanceStreams(s)
	if n := w.streamsAt("a"); n != 16 {
		t.Errorf("a has %d of 64 streams after its fault has ended", n)
	}
}
