package member

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

func FuzzUsage(f *testing.F) {
	f.Add([]byte{65, 200, 1, 7})
	f.Add([]byte{0xff, 0x7f, 1, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		usage, err := decodeUsage(b, 2)
		if err != nil {
			return
		}
		v := &state.View{Owners: [][]state.Owner{{{Name: "a"}}, {{Name: "a"}}}}
		if s := sumUsage(v, map[string][]stripeUsage{"a": usage}, nil, 0); len(s.loads.Weights()) != 2 {
			t.Errorf("weights %v", s.loads.Weights())
		}
	})
}

func TestUsageCountsEachStripeOnce(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "a", Except: 2}, {Name: "b", Except: 2}, {Name: "c", Except: shard.AllStripes &^ 2}}}}
	reports := map[string][]stripeUsage{
		"a": {{key: 0, held: 10}, {key: 1, held: 500}}, // stripe 1 is left over from before a move
		"b": {{key: 0, held: 9}},
		"c": {{key: 1, held: 30}},
	}
	first := sumUsage(v, reports, nil, 0)
	delete(reports, "c")
	for _, s := range []*Sizes{first, sumUsage(v, reports, first, 0)} {
		if !slices.Equal(s.Partitions, []uint64{40}) || s.Of(0, "a") != 510 {
			t.Errorf("%+v", s)
		}
	}
}
