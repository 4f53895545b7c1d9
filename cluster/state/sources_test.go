package state

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// fleet applies commands about numbered workers to a cluster of three members.
type fleet struct {
	*State
	tb testing.TB
}

func newFleet(tb testing.TB) fleet {
	f := fleet{New(), tb}
	f.must(Command{Bootstrap: &BootstrapConfig{ClusterID: "c", Partitions: 256, Replicas: 2}})
	for _, name := range []string{"a", "b", "c"} {
		f.must(Command{Introduce: &Member{Name: name, ServerID: name, Boot: 1}})
	}
	return f
}

func (f fleet) must(c Command) {
	if err := f.Apply(f.Index()+1, c).Err(); err != nil {
		f.tb.Fatal(err)
	}
}

func fleetWorker(i int) Command {
	return Command{Register: &Registration{EvenStripes: true, Registration: catalog.Registration{
		Worker: fmt.Sprint(i), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://e%d:1", i),
	}}}
}

func TestChangedSourcesAreComplete(t *testing.T) {
	f, r := newFleet(t), rand.New(rand.NewPCG(1, 1))
	last := f.View()
	assignments := maps.Clone(last.Assignments)
	lastShared := f.SharedView()
	for range 3000 {
		i, node := r.IntN(40), string(rune('a'+r.IntN(3)))
		f.Apply(f.Index()+1, []Command{ // some are refused
			fleetWorker(i),
			{Unregister: &Unregister{catalog.Unregistration{Worker: fmt.Sprint(i), Model: "m"}}},
			{Assign: &Assign{Source: f.catalog.SourceOf(fmt.Sprint(i), 0), Node: node}},
			{Introduce: &Member{Name: node, ServerID: node, Boot: f.Index()}},
			{Remove: &node},
		}[r.IntN(5)])
		if r.IntN(2) == 0 {
			continue
		}
		v := f.View()
		if !maps.Equal(last.Assignments, assignments) || !maps.Equal(maps.Collect(lastShared.AllAssignments()), assignments) {
			t.Fatalf("index %d: an earlier view has changed", v.Index)
		}
		for _, id := range v.ChangedSources(new(View{Catalog: last.Catalog})) { // all of both
			before, _ := last.Catalog.Source(id)
			after, _ := v.Catalog.Source(id)
			if (last.Assignments[id] != v.Assignments[id] || !slices.Equal(before.Ranks, after.Ranks)) && !slices.Contains(v.ChangedSources(last), id) {
				t.Fatalf("index %d: source %d has changed and is not listed", v.Index, id)
			}
		}
		f.checkWorkloads(last)
		f.checkWorkloads(v)
		f.checkSharedView(v)
		counts := f.stripeSources
		for _, s := range v.Catalog.Sources() {
			counts[v.SourceStripe(s.ID)]--
		}
		if slices.Min(counts[:]) != 0 || slices.Max(counts[:]) != 0 {
			t.Fatalf("index %d: the sources per stripe are off by %v", v.Index, counts)
		}
		last, assignments = v, maps.Clone(v.Assignments)
		lastShared = f.SharedView()
	}
}

// checkSharedView compares the shared view with the map of v, which is of the same index.
func (f fleet) checkSharedView(v *View) {
	f.tb.Helper()
	shared := f.SharedView()
	var unassigned []uint64
	for _, s := range v.Catalog.Sources() {
		a, assigned := v.Assignments[s.ID]
		if shared.Assignment(s.ID) != a {
			f.tb.Fatalf("index %d: source %d has %+v, want %+v", v.Index, s.ID, shared.Assignment(s.ID), a)
		}
		if !assigned {
			unassigned = append(unassigned, s.ID)
		}
	}
	if shared.Assignments != nil || shared.NumAssignments() != len(v.Assignments) || !slices.Equal(shared.Unassigned(), unassigned) {
		f.tb.Fatalf("index %d: %d assigned and %v not, want %d and %v", v.Index, shared.NumAssignments(), shared.Unassigned(), len(v.Assignments), unassigned)
	}
}

// BenchmarkRegister registers and assigns a fleet. With views, it takes one after every
// registration, and assigns a hundredth of the fleet per entry.
func BenchmarkRegister(b *testing.B) {
	for _, views := range []bool{false, true} {
		for _, workers := range []int{200, 2000, 20_000} {
			b.Run(fmt.Sprintf("views=%v/workers=%d", views, workers), func(b *testing.B) {
				for b.Loop() {
					f := newFleet(b)
					var assign []Command
					for i := range workers {
						if f.must(fleetWorker(i)); views {
							f.SharedView()
						}
						assign = append(assign, Command{Assign: &Assign{Source: f.Index(), Node: "a"}})
						if !views || len(assign) == workers/100 { // the leader's batches grow with the fleet
							f.must(Command{Batch: assign})
							assign = nil
						}
					}
					if v := f.View(); len(v.Assignments) != workers {
						b.Fatalf("%d of %d workers are assigned", len(v.Assignments), workers)
					}
				}
				b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*workers), "µs/worker")
			})
		}
	}
}
