package plan

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// With few partitions and unequal member weights, no placement is even. Planning must still converge.
func TestPlansConvergeWithUnevenWeights(t *testing.T) {
	for seed := range uint64(testtier.System.Size(40, 400)) {
		rng := rand.New(rand.NewPCG(seed, 0))
		partitions, replicas := 4<<rng.IntN(5), 1+rng.IntN(3)
		w := newWorld(t, uint32(partitions), replicas)
		w.join("n0")
		w.settle()
		w.register(1)
		var weights []float64
		for range partitions * rng.IntN(2) {
			weights = append(weights, float64(1+rng.IntN(20)))
		}
		for n := range 8 {
			if n > 3 && rng.IntN(3) == 0 {
				w.must(state.Command{Leave: &w.s.View().Members[rng.IntN(len(w.s.View().Members))].Name})
			} else {
				w.joinAs(state.Member{Name: fmt.Sprint("n", n+1), Weight: float64(1 + rng.IntN(4))})
			}
			w.weights = weights
			before := w.movesBegun
			w.settle()
			w.check()
			if moves := w.movesBegun - before; moves > 2*partitions*replicas {
				t.Fatalf("seed %d: %d copies were made for %d partitions", seed, moves, partitions)
			}
		}
	}
}

// BenchmarkNext plans for a balanced cluster, after a join, and after a death.
func BenchmarkNext(b *testing.B) {
	for _, partitions := range []int{256, 4096, 65536} {
		for _, c := range []struct {
			name         string
			joined, gone int
		}{{"rest", 0, 0}, {"join", 1, 0}, {"death", 0, 1}} {
			b.Run(fmt.Sprintf("%d/%s", partitions, c.name), func(b *testing.B) {
				const members = 8
				v := &state.View{
					Catalog: catalog.New().View(), Owners: make([][]state.Owner, partitions),
					Cluster: state.BootstrapConfig{ClusterID: "c", Partitions: uint32(partitions), Replicas: 2},
				}
				health := map[string]Health{}
				for n := range members + c.joined {
					m := state.Member{Name: fmt.Sprint("n", n), Boot: 1, Phase: state.Active}
					v.Members, health[m.Name] = append(v.Members, m), Alive
				}
				for n := range c.gone {
					health[fmt.Sprint("n", n)] = Gone
				}
				for p := range v.Owners {
					first := p % members
					second := (first + 1 + p/members%(members-1)) % members
					for _, n := range []int{min(first, second), max(first, second)} {
						v.Owners[p] = append(v.Owners[p], state.Owner{Name: v.Members[n].Name, Boot: 1})
					}
				}
				for b.Loop() {
					if cmds := Next(Input{View: v, Health: health}); (len(cmds) > 0) != (c.name != "rest") {
						b.Fatalf("planned %+v", cmds)
					}
				}
			})
		}
	}
}
