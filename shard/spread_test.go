package shard

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// hotCluster has hot partitions with the given parts of the load, all on the first members.
func hotCluster(rng *rand.Rand, members []Member, replicas int, parts ...float64) SpreadConfig {
	cfg := SpreadConfig{Replicas: replicas}
	for _, part := range parts {
		var h HotPartition
		for s := range h.Loads {
			h.Loads[s] = part * (0.8 + 0.4*rng.Float64())
			cfg.Total += h.Loads[s]
			for _, m := range members[:min(replicas, len(members))] {
				h.Owners[s] = append(h.Owners[s], m.Name)
			}
			cfg.Ingest[s] = members[s%len(members)].Name
		}
		cfg.Hot = append(cfg.Hot, h)
	}
	return cfg
}

func equalMembers(n int) (out []Member) {
	for i := range n {
		out = append(out, Member{Name: fmt.Sprint("n", i)})
	}
	return out
}

// spreadFigures returns the balance and, for each partition, the owners that a query needs.
func spreadFigures(cfg SpreadConfig, members []Member, layout []StripeOwners) (balance float64, owners []int) {
	var units Placement
	var weights []float64
	for p := range layout {
		held := make([]StripeSet, len(members))
		for s, names := range layout[p] {
			units.Owners, weights = append(units.Owners, names), append(weights, cfg.Hot[p].Loads[s])
			for i, m := range members {
				if slices.Contains(names, m.Name) {
					held[i] |= Stripe(s).Set()
				}
			}
		}
		owners = append(owners, coverSize(held))
	}
	return units.Balance(weights, members), owners
}

func TestSpreadBalancesWithFewOwners(t *testing.T) {
	for _, c := range []struct {
		nodes  int
		parts  []float64
		owners []int // at most
	}{
		{3, []float64{1}, []int{2}}, {5, []float64{1}, []int{3}}, {8, []float64{1}, []int{4}}, {9, []float64{1}, []int{5}},
		{8, []float64{0.46, 0.39, 0.15}, []int{2, 3, 1}},
	} {
		members := equalMembers(c.nodes)
		cfg := hotCluster(rand.New(rand.NewPCG(1, 1)), members, 2, c.parts...)
		layout := Spread(cfg, members)
		if layout == nil {
			t.Fatalf("%+v: nothing is striped", c)
		}
		balance, owners := spreadFigures(cfg, members, layout)
		for p := range owners {
			if balance > 1.05 || owners[p] > c.owners[p] {
				t.Errorf("%+v: balance %.3f, owners per query %v", c, balance, owners)
			}
		}
		local := 0
		for s, names := range layout[0] {
			if slices.Contains(names, cfg.Ingest[s]) {
				local++
			}
		}
		if len(c.parts) == 1 && local < Stripes*3/4 {
			t.Errorf("%+v: only %d stripes are owned by their ingest node", c, local)
		}
	}
}

func TestSpreadLeavesAPartitionThatFits(t *testing.T) {
	members := equalMembers(8)
	cfg := hotCluster(rand.New(rand.NewPCG(1, 1)), members, 2, 1)
	cfg.Total *= 5
	if layout := Spread(cfg, members); layout != nil {
		t.Errorf("a fifth of the load fits on two of eight nodes, but got %v", layout)
	}
}

func TestSpreadFollowsWeights(t *testing.T) {
	members := equalMembers(6)
	members[2].Weight, members[4].Weight = 2, 0.5
	cfg := hotCluster(rand.New(rand.NewPCG(1, 1)), members, 2, 1)
	if balance, _ := spreadFigures(cfg, members, Spread(cfg, members)); balance > 1.1 || balance == 0 {
		t.Errorf("balance %.3f", balance)
	}
}

func TestSpreadUsesZonesAndConverges(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 2))
		members, zones, zoneOf := equalMembers(1+rng.IntN(12)), 1+rng.IntN(4), map[string]string{}
		distinct := func(names []string) int {
			set := map[string]bool{}
			for _, name := range names {
				set[zoneOf[name]] = true
			}
			return len(set)
		}
		var all []string
		for i := range members {
			members[i].Zone, members[i].Weight = fmt.Sprint(rng.IntN(zones)), []float64{1, 1, 0.2, 8}[rng.IntN(4)]
			zoneOf[members[i].Name], all = members[i].Zone, append(all, members[i].Name)
		}
		cfg := hotCluster(rng, members, 1+rng.IntN(3), []float64{1, rng.Float64(), rng.Float64()}[:1+rng.IntN(3)]...)
		cfg.Total *= 1 + rng.Float64()*float64(rng.IntN(2))
		for round, layout := 0, Spread(cfg, members); layout != nil; round, layout = round+1, Spread(cfg, members) {
			if round > 2 {
				t.Fatalf("seed %d: stripes keep moving", seed)
			}
			for p := range layout {
				cfg.Hot[p].Owners = layout[p]
			}
		}
		replicas := min(cfg.Replicas, len(members))
		for _, h := range cfg.Hot {
			for s, names := range h.Owners {
				if len(slices.Compact(slices.Sorted(slices.Values(names)))) != replicas || distinct(names) != min(replicas, distinct(all)) {
					t.Fatalf("seed %d: stripe %d is on %v of %v", seed, s, names, members)
				}
			}
		}
	}
}
