package policy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func rankIDs(n int) (ids []uint64) {
	for i := range n {
		ids = append(ids, RankID(fmt.Sprint("worker-", i/2), uint32(i%2)))
	}
	return ids
}

func choose(key uint64, ids []uint64, requests []int) (int, bool) {
	c := homeChoice{Key: key}
	for i, id := range ids {
		c.Offer(i, id, requests[i])
	}
	return c.Best()
}

func TestKeysSpreadEvenlyAndMoveOnlyWithTheirRank(t *testing.T) {
	const ranks, perRank = 20, 1000
	random := rand.New(rand.NewPCG(1, 2))
	ids := rankIDs(ranks)
	idle := make([]int, ranks)
	counts := make([]int, ranks)
	others := slices.Clone(ids[1:])
	slices.Reverse(others)
	for range ranks * perRank {
		key := random.Uint64()
		before, _ := choose(key, ids, idle)
		counts[before]++
		if after, _ := choose(key, others, idle); before != 0 && others[after] != ids[before] {
			t.Fatalf("key %x left rank %d when rank 0 was removed", key, before)
		}
	}
	if slices.Min(counts) < perRank*0.88 || slices.Max(counts) > perRank*1.12 {
		t.Errorf("keys per rank: %v", counts)
	}
}

func TestLoadIsBounded(t *testing.T) {
	for _, keys := range []uint64{1, 3, 1000} {
		random := rand.New(rand.NewPCG(keys, 2))
		ids := rankIDs(16)
		requests := make([]int, 16)
		atHome := 0
		for total := range 400 {
			i, ok := choose(RankID("key", uint32(random.Uint64N(keys))), ids, requests)
			if ok {
				atHome++
			} else {
				i = slices.Index(requests, slices.Min(requests))
			}
			requests[i]++
			if float64(requests[i]) > 1.25*float64(total)/16+3 {
				t.Fatalf("%d keys: requests in flight %v", keys, requests)
			}
		}
		if keys == 1000 && atHome < 390 {
			t.Errorf("only %d of 400 independent conversations were at home", atHome)
		}
	}
}

func TestAFullHomeHasAStableSecond(t *testing.T) {
	ids := rankIDs(8)
	requests := make([]int, 8)
	first, _ := choose(7, ids, requests)
	requests[first] = 9
	second, ok := choose(7, ids, requests)
	if without, _ := choose(7, slices.Delete(slices.Clone(ids), first, first+1), make([]int, 7)); !ok || second == first || slices.Delete(slices.Clone(ids), first, first+1)[without] != ids[second] {
		t.Errorf("homes %d and %d, %v", first, second, ok)
	}
	requests[second] = 9
	if i, ok := choose(7, ids, requests); ok {
		t.Errorf("chose %d although both homes are full", i)
	}
	if _, ok := choose(7, nil, nil); ok {
		t.Error("chose among no candidates")
	}
}

// During an upgrade, replicas of two versions must agree.
func TestHomesAreFixed(t *testing.T) {
	var got []int
	for key := range uint64(8) {
		i, _ := choose(key, rankIDs(100), make([]int, 100))
		got = append(got, i)
	}
	if want := []int{45, 27, 29, 8, 26, 78, 40, 2}; !slices.Equal(got, want) {
		t.Errorf("homes %v, want %v", got, want)
	}
}

func BenchmarkChoiceAmong2000(b *testing.B) {
	ids := rankIDs(2000)
	requests := make([]int, 2000)
	key := uint64(0)
	for b.Loop() {
		key++
		choose(key, ids, requests)
	}
}
