package control

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard"
)

func placed(w *world) (out shard.Placement) {
	for _, owners := range w.leader().p().log.View().Owners {
		var names []string
		for _, o := range owners {
			names = append(names, o.Name)
		}
		slices.Sort(names)
		out.Owners = append(out.Owners, names)
	}
	return out
}

// Only a lasting change of partition weights moves replicas. The next leader does not undo the moves.
func TestWeights(t *testing.T) {
	inWorld(t, func(w *world) {
		w.cluster(4)
		w.register("n0", 1)
		w.settle()
		members := []shard.Member{{Name: "n0"}, {Name: "n1"}, {Name: "n2"}, {Name: "n3"}}
		before := placed(w)
		weights := make([]float64, parts)
		for part, owners := range before.Owners {
			weights[part] = 1
			if slices.Contains(owners, "n1") {
				weights[part] = 4
			}
		}
		setWeights := func(weights []float64) {
			for _, n := range w.all() {
				n.set(func(p *process) { p.weights = weights })
			}
		}
		setWeights(weights)
		time.Sleep((unevenChecks-1)*weighEvery + time.Second)
		setWeights(nil)
		time.Sleep((unevenChecks + 1) * weighEvery)
		w.settle()
		if n := countMoves(before, placed(w)); n != 0 {
			t.Errorf("%d copies moved for what weighed more for a moment", n)
		}
		setWeights(weights)
		time.Sleep((unevenChecks + 1) * weighEvery)
		w.settle()
		even := placed(w)
		if was, is := before.Balance(weights, members), even.Balance(weights, members); is >= was || is > 1.3 {
			t.Errorf("the fullest member had %.2f of its share and has %.2f", was, is)
		}
		leader := w.leader().name
		w.kill(leader)
		time.Sleep(detect + 5*time.Second)
		w.node(leader).start()
		w.connect()
		time.Sleep(time.Minute)
		w.settle()
		if n := countMoves(even, placed(w)); n != 0 {
			t.Errorf("%d copies moved since another member leads", n)
		}
	})
}

// countMoves counts the replicas that are in b but not in a.
func countMoves(a, b shard.Placement) int {
	n := 0
	for part, owners := range b.Owners {
		for _, o := range owners {
			if part >= len(a.Owners) || !slices.Contains(a.Owners[part], o) {
				n++
			}
		}
	}
	return n
}
