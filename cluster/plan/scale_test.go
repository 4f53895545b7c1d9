package plan

import (
	"runtime"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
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
		w.must(state.Command{Handover: &state.AdvanceHandover{Source: source, Tenure: source, Step: state.HandoverOffer, To: "d"}})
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
	w := newWorld(t, 16, 2)
	for _, name := range []string{"a", "b", "c"} {
		w.join(name)
	}
	for i := range 300 {
		w.register(i)
	}
	for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
		w.must(c)
	}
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
