package shard

import "testing"

// For any number of partitions, each gets its share of 200,000 chains, within five standard deviations of a
// binomial draw.
func TestPartitionIsEven(t *testing.T) {
	const chains = 200_000
	for _, p := range []uint32{1, 2, 7, 256, 1000} {
		l := Layout{Partitions: p}
		counts := make([]int, p)
		for i := range uint64(chains) {
			counts[l.Partition(3, i*8)]++
		}
		mean := float64(chains) / float64(p)
		for part, n := range counts {
			if d := float64(n) - mean; d*d > 25*mean+1 {
				t.Errorf("P=%d: partition %d has %d chains, mean %.1f", p, part, n, mean)
			}
		}
	}
}

// Logs and snapshots depend on the partition function, so it must not change by accident.
func TestPartitionIsPinned(t *testing.T) {
	l := Layout{Partitions: 256}
	got := [4]uint32{l.Partition(1, 0), l.Partition(1, 1), l.Partition(2, 0), l.Partition(1, ^uint64(0))}
	if want := pinned; got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

var pinned = [4]uint32{94, 233, 100, 165}
