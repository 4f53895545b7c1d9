package client

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// play sends a query every 10 ms, and returns each node's count.
func play(nodes []*nodeLoad, now *time.Time, seconds int, respond func(node int) (queryOutcome, time.Duration)) []int {
	counts := make([]int, len(nodes))
	for range 100 * seconds {
		*now = now.Add(10 * time.Millisecond)
		i := pickNode(nodes, nil, *now)
		counts[i]++
		outcome, latency := respond(i)
		nodes[i].done(outcome, *now, now.Add(latency))
	}
	return counts
}

func healthy(int) (queryOutcome, time.Duration) { return outcomeResponded, time.Millisecond }

func TestSharesFollowWeightsDespiteDistanceAndLongPrompts(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for size := 1; size <= 40; size += 3 {
		var nodes []*nodeLoad
		total := 0.0
		for i := range size {
			nodes = append(nodes, &nodeLoad{listedWeight: 0.5 + 3*random.Float64()})
			total += nodes[i].listedWeight
		}
		counts := play(nodes, new(time.Now()), 100, func(node int) (queryOutcome, time.Duration) {
			if random.IntN(200) == 0 {
				return outcomeResponded, 50 * time.Millisecond
			}
			return outcomeResponded, time.Duration(1+node%4) * time.Millisecond
		})
		for i, n := range nodes {
			if want := 10_000 * n.listedWeight / total; math.Abs(float64(counts[i])/want-1) > 0.1 {
				t.Errorf("node %d of %d got %d queries, want %.0f", i, size, counts[i], want)
			}
		}
	}
}

func TestABadNodeGetsOnlyTrialsAndReturnsEachTime(t *testing.T) {
	for outcome, most := range map[queryOutcome]int{outcomeResponded: 65, outcomeFailed: 8} {
		nodes := []*nodeLoad{{listedWeight: 1}, {listedWeight: 1}}
		now := time.Now()
		for range 2 {
			counts := play(nodes, &now, 60, func(node int) (queryOutcome, time.Duration) {
				if node == 0 {
					return outcome, 20 * time.Millisecond
				}
				return healthy(node)
			})
			if counts[0] > most {
				t.Errorf("outcome %d: the bad node got %d queries", outcome, counts[0])
			}
			play(nodes, &now, 17, healthy)
			if counts := play(nodes, &now, 1, healthy); counts[0] != 50 {
				t.Errorf("outcome %d: %v after the recovery", outcome, counts)
			}
		}
	}
}

func TestASilentNodeIsLeftBeforeItsQueryEnds(t *testing.T) {
	nodes := []*nodeLoad{{listedWeight: 1}, {listedWeight: 1}, {listedWeight: 1}}
	now := time.Now()
	silent := pickNode(nodes, nil, now)
	if counts := play(nodes, &now, 5, healthy); counts[silent] > 0 {
		t.Errorf("node %d is silent, and the counts are %v", silent, counts)
	}
}
