package memory

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// If two owners of a partition reach their limits at the same time, blocks are dropped only once.
func TestConcurrentShedRequestsDropOnce(t *testing.T) {
	var s cooldowns
	first := time.Unix(1000, 0)
	for _, c := range []struct {
		what string
		set  [2]byte
		at   time.Time
		want []int
	}{
		{"an owner", [2]byte{0b11, 1}, first, []int{0, 1, 8}},
		{"the other owner", [2]byte{0b11, 1}, first.Add(shedCooldown / 2), nil},
		{"the owner of another one too", [2]byte{0b111, 0}, first.Add(shedCooldown / 2), []int{2}},
		{"the first a period later", [2]byte{0b11, 0}, first.Add(budget.LimitPeriod), []int{0, 1}},
	} {
		var got []int
		for p, in := range s.take(c.set[:], 9, c.at) {
			if in {
				got = append(got, p)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.what, got, c.want)
		}
	}
}

func FuzzParseShed(f *testing.F) {
	f.Add([]byte("argument\x03\x01"), uint16(9), uint32(8))
	f.Fuzz(func(t *testing.T, req []byte, partitions uint16, p uint32) {
		_, set, err := parseShed(req, int(partitions))
		if set.has(indexer.PartitionID(p)) && (err != nil || req[8+p/8]&(1<<(p%8)) == 0) {
			t.Errorf("partition %d is selected; error %v", p, err)
		}
	})
}
