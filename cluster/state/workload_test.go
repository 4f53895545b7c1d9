package state

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// checkWorkloads compares the running counts with a pass over the assignments.
func (f fleet) checkWorkloads(v *View) {
	f.tb.Helper()
	uncounted := *v
	uncounted.workloads = nil
	for _, node := range []string{"a", "b", "c"} {
		if got, want := v.Workload(node), uncounted.Workload(node); got != want {
			f.tb.Fatalf("index %d: %s has %+v, want %+v", v.Index, node, got, want)
		}
	}
}

// assignAll registers workers on one node, and returns the last source.
func (f fleet) assignAll(workers int, node string) uint64 {
	for i := range workers {
		c := fleetWorker(i)
		c.Register.Node = node
		f.must(c)
	}
	return f.Index()
}

func TestWorkloadsCoverPushedSourcesAndImages(t *testing.T) {
	f := newFleet(t)
	f.assignAll(100, "a")
	for i := 100; i < 103; i++ {
		c := fleetWorker(i)
		c.Register.Node = "a"
		c.Register.Endpoint = fmt.Sprint("tcp://*:", i)
		f.must(c)
	}
	image, err := f.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	restored, err := Restore(image)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range []fleet{f, {restored, t}} {
		f.must(Command{Unregister: &Unregister{catalog.Unregistration{Worker: "100", Model: "m"}}})
		f.checkWorkloads(f.View())
		if w := f.View().Workload("a"); w.Pushed != 2 || w.Movable() != 100 {
			t.Errorf("%d pushed and %d movable sources", w.Pushed, w.Movable())
		}
		f.must(Command{Remove: new("a")})
		f.checkWorkloads(f.View())
	}
}

func TestReassignmentDuringAMoveListsNoSources(t *testing.T) {
	bytesOfEntries := func(workers int) uint64 {
		f := newFleet(t)
		last := f.assignAll(workers, "a")
		f.must(Command{Begin: &Begin{Moves: []Move{{To: "b"}}}})
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for i := range uint64(500) {
			f.must(Command{Assign: &Assign{Source: last - i, Node: "b"}})
		}
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := bytesOfEntries(1000), bytesOfEntries(10_000); large > 2*small {
		t.Errorf("%d bytes with 1,000 workers, and %d with 10,000", small, large)
	}
}

func TestViewOfOneChangeCostsTheSameInAnyFleet(t *testing.T) {
	bytesOfViews := func(workers int) uint64 {
		f := newFleet(t)
		last := f.assignAll(workers, "a")
		f.SharedView()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for i := range 100 {
			source := last - uint64(i)
			for _, c := range []Command{
				{Handover: &AdvanceHandover{Source: source, AssignmentEpoch: source, Step: HandoverOffer, To: "b"}},
				{Assign: &Assign{Source: source, Node: "c"}},
				fleetWorker(workers + i),
				{Unregister: &Unregister{catalog.Unregistration{Worker: fmt.Sprint(i), Model: "m"}}},
			} {
				f.must(c)
				f.SharedView()
			}
		}
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := bytesOfViews(1000), bytesOfViews(10_000); large > small*3/2 {
		t.Errorf("%d bytes with 1,000 workers, and %d with 10,000", small, large)
	}
}
