package shard

import (
	"math"
	"testing"
)

// In an even placement, a member with three times the weight has three times the load.
func TestBalanceFollowsWeight(t *testing.T) {
	members := []Member{{Name: "big", Weight: 3}, {Name: "a", Weight: 1}, {Name: "b"}}
	placement := func(names ...string) (p Placement) {
		for _, n := range names {
			p.Owners = append(p.Owners, []string{n})
		}
		return p
	}
	for _, c := range []struct {
		name    string
		owners  Placement
		weights []float64
		want    float64
	}{
		{"even", placement("big", "big", "big", "a", "b"), nil, 1},
		{"a has too many", placement("big", "big", "a", "a", "b"), nil, 2},
		{"one has all", placement("big", "big"), nil, 5.0 / 3},
		{"a heavy partition", placement("big", "a", "b"), []float64{3, 1, 1}, 1},
		{"at the wrong one", placement("a", "big", "b"), []float64{3, 1, 1}, 3},
		{"one that is no member counts for nobody", placement("big", "a", "b", "gone"), []float64{3, 1, 1, 9}, 1},
		{"no copies", placement(), nil, 0},
	} {
		if got := c.owners.Balance(c.weights, members); math.Abs(got-c.want) > 1e-9 {
			t.Errorf("%s: %g, want %g", c.name, got, c.want)
		}
	}
}
