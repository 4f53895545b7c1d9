package plan

import (
	"fmt"
	"math"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func init() { testtier.SeedRapid() }

// For any skewed load with 10% noise, new weights are adopted at most four times, and adopting them never
// worsens the balance.
func TestWeightsConverge(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t, 64, rapid.IntRange(1, 3).Draw(t, "replicas"))
		members := rapid.IntRange(1, 8).Draw(t, "members")
		for i := range members {
			w.join(fmt.Sprint("n", i))
		}
		w.settle()
		skew := rapid.Float64Range(0, 2).Draw(t, "skew")
		order := rapid.Permutation(ranks(64)).Draw(t, "order")
		noise := rapid.SliceOfN(rapid.Float64Range(0.9, 1.1), 97, 97).Draw(t, "noise")
		n, adopted := 0, 0
		for range 40 {
			blocks := make([]uint64, 64)
			for p, rank := range order {
				blocks[p] = uint64(5e6 * math.Pow(float64(rank), -skew) * noise[n%len(noise)])
				n++
			}
			measured := PartitionWeights(blocks)
			in := Input{View: w.s.View(), Health: w.health, Weights: w.weights}
			if !Reweigh(in, measured) {
				continue
			}
			before := Balance(w.s.View(), measured)
			w.weights = measured
			adopted++
			w.settle()
			if after := Balance(w.s.View(), measured); after > before {
				t.Fatalf("the fullest member had %.2f of its share and has %.2f", before, after)
			}
		}
		if adopted > 4 {
			t.Fatalf("new weights %d times for the same load", adopted)
		}
	})
}

func ranks(n int) (out []int) {
	for i := range n {
		out = append(out, i+1)
	}
	return out
}

// A nearly empty cluster does not rebalance, however unevenly its few blocks are distributed.
func TestFewBlocksMoveNothing(t *testing.T) {
	w := newWorld(t, 64, 2)
	for i := range 4 {
		w.join(fmt.Sprint("n", i))
	}
	w.settle()
	blocks := make([]uint64, 64)
	w.weights = PartitionWeights(blocks)
	for p, owners := range w.s.View().Owners {
		if owners[0].Name == "n0" {
			blocks[p] = 500
		}
	}
	if Reweigh(Input{View: w.s.View(), Health: w.health, Weights: w.weights}, PartitionWeights(blocks)) {
		t.Error("a few hundred blocks are to move copies")
	}
}
