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
		usage, err := decodeStripes(b, 2)
		if err != nil {
			return
		}
		v := &state.View{Owners: [][]state.Owner{{{Name: "a"}}, {{Name: "a"}}}}
		if s := combineReports(v, map[string]holdings{"a": {stripes: usage}}, nil, 0); len(s.loads.Weights()) != 2 {
			t.Errorf("weights %v", s.loads.Weights())
		}
	})
}

func TestUsageCountsEachStripeOnce(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "a", Except: 2}, {Name: "b", Except: 2}, {Name: "c", Except: shard.AllStripes &^ 2}}}}
	reports := map[string]holdings{
		"a": {stripes: []stripeUsage{{Key: 0, Held: 10}, {Key: 1, Held: 500}}}, // stripe 1 is left over from before a move
		"b": {stripes: []stripeUsage{{Key: 0, Held: 9}}},
		"c": {stripes: []stripeUsage{{Key: 1, Held: 30}}},
	}
	first := combineReports(v, reports, nil, 0)
	delete(reports, "c")
	for _, s := range []*Sizes{first, combineReports(v, reports, first, 0)} {
		if !slices.Equal(s.Partitions, []uint64{40}) || s.Members["a"][0] != 510 {
			t.Errorf("%+v", s)
		}
	}
}

func TestOnlyConfirmedSizesShrink(t *testing.T) {
	v := &state.View{Owners: [][]state.Owner{{{Name: "a"}, {Name: "b"}}}}
	holds := func(blocks uint64, inSync bool) holdings {
		return holdings{[]stripeUsage{{Key: 0, Held: blocks}}, inSync}
	}
	before := combineReports(v, map[string]holdings{"a": holds(1000, true)}, nil, 0)
	for name, c := range map[string]struct {
		reports map[string]holdings
		want    uint64
	}{
		"no owner reports":                    {nil, 1000},
		"the only reporter lacks a worker":    {map[string]holdings{"b": holds(500, false)}, 1000},
		"it lacks a worker, but has grown":    {map[string]holdings{"b": holds(1200, false)}, 1200},
		"the only reporter is in sync":        {map[string]holdings{"b": holds(500, true)}, 500},
		"both report, and neither is in sync": {map[string]holdings{"a": holds(700, false), "b": holds(500, false)}, 700},
	} {
		if got := combineReports(v, c.reports, before, 0).Partitions[0]; got != c.want {
			t.Errorf("%s: %d blocks, want %d", name, got, c.want)
		}
	}
}
