package plan

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// The leader plans after each step of every handover, and after each change of a worker.
func TestPlanThatMovesNoStreamListsNoSources(t *testing.T) {
	bytesOfPlan := func(workers int) uint64 {
		w := newWorld(t, 16, 2)
		for _, name := range []string{"a", "b", "c"} {
			w.join(name)
		}
		for i := range workers {
			w.register(i)
		}
		source := w.index
		for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
			w.must(c)
		}
		w.join("d")
		w.must(state.Command{Handover: &state.AdvanceHandover{Source: source, AssignmentEpoch: source, Step: state.HandoverOffer, To: "d"}})
		w.bind(workers, "a")

		in := Input{View: w.s.View(), Health: w.health}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		Next(in)
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := bytesOfPlan(1000), bytesOfPlan(10_000); large > 2*small {
		t.Errorf("%d bytes with 1,000 workers, and %d with 10,000", small, large)
	}
}

func TestDrainPlansOnlyTheHandoversThatCanBegin(t *testing.T) {
	w := assignedFleet(t, 300)
	w.must(state.Command{Drain: &state.Drain{Member: "a", Boot: 1}})
	w.health["b"] = Dead
	w.register(300)
	v := w.s.View()
	for _, free := range []int{0, 5} {
		from := map[string]int{}
		for _, c := range Next(Input{View: v, Health: w.health, FreeHandovers: &free}) {
			if c.Assign != nil {
				from[v.Assignments[c.Assign.Source].Node]++
			}
		}
		if from["a"] != free || from["b"] != v.Workload("b").Sources || from[""] != 1 {
			t.Errorf("with %d free handovers, streams move from %v", free, from)
		}
	}
}

// assignedFleet has three members with equal numbers of workers.
func assignedFleet(t *testing.T, workers int) *world {
	w := newWorld(t, 16, 2)
	for _, name := range []string{"a", "b", "c"} {
		w.join(name)
	}
	for i := range workers {
		w.register(i)
	}
	for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
		w.must(c)
	}
	return w
}

func TestNewSourceIsPlacedByTotals(t *testing.T) {
	bytesOfPlan := func(workers int) uint64 {
		w := assignedFleet(t, workers)
		w.register(workers)
		in := Input{View: w.s.SharedView(), Health: w.health}
		in.Streams.Rates = map[uint64]float64{}
		for id, a := range in.View.AllAssignments() {
			in.Streams.Rates[id] = map[string]float64{"a": 1e6, "b": 1e3, "c": 1e6}[a.Node]
		}
		withoutTotals := Next(in)
		in.Streams.Totals = in.Streams.totalsByMember(in.View)
		in.Streams.Rates = nil

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		withTotals := Next(in)
		runtime.ReadMemStats(&after)
		for _, cmds := range [][]state.Command{withoutTotals, withTotals} {
			if len(cmds) == 0 || cmds[0].Assign == nil || cmds[0].Assign.Node != "b" {
				t.Errorf("%d workers: the new source does not go to the idle member: %+v", workers, cmds)
			}
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := bytesOfPlan(1000), bytesOfPlan(10_000); large > small*3/2 {
		t.Errorf("%d bytes with 1,000 workers, and %d with 10,000", small, large)
	}
}

// choose searches sorted stripes. The result must be that of ranking every source.
func TestChosenSourceIsTheBestOfAll(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for range 300 {
		b := balance{
			load:        map[string]float64{"to": 10 * random.Float64()},
			share:       map[string]float64{"from": 10, "to": 10},
			unreachable: map[string]map[uint64]bool{"to": {}},
		}
		var sources []stream
		for id := range uint64(12) {
			s := stream{id, shard.Stripe(random.IntN(3)), float64(1+random.IntN(8)) / 2}
			sources = append(sources, s)
			b.add(s, "from", 1)
			b.unreachable["to"][id] = random.IntN(4) == 0
		}
		b.load["from"] = 10 + 5*random.Float64()
		helpful := slices.DeleteFunc(slices.Clone(sources), func(s stream) bool { return b.unreachable["to"][s.id] || !b.evensOut(s, "from", "to") })
		rank := func(s stream) []float64 { return []float64{max(b.fullnessWith("to", s), 1+tightTolerance), -s.load} }

		got, ok := b.choose(donors{map[string][]stream{"from": sources}, map[string]*donor{}}.of("from"), "from", "to")
		if ok != (len(helpful) > 0) {
			t.Fatalf("chosen: %v, with %d helpful sources", ok, len(helpful))
		}
		if ok {
			if want := slices.MinFunc(helpful, func(x, y stream) int { return slices.Compare(rank(x), rank(y)) }); got != want {
				t.Fatalf("chose %+v, want %+v", got, want)
			}
		}
	}
}
