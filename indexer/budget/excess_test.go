package budget

import "testing"

// rank is a cache that gains blocks whenever it is measured, and drops a share of what it is asked to.
type rank struct {
	blocks, growth uint64
	drops          float64
	dropped        uint64
}

func cachesOf(ranks ...*rank) Caches {
	return Caches{
		Sizes: func() (sizes []uint64) {
			for _, r := range ranks {
				r.blocks += r.growth
				sizes = append(sizes, r.blocks)
			}
			return sizes
		},
		Limit: func(blocks uint64) {
			for _, r := range ranks {
				n := uint64(r.drops * float64(r.blocks-min(r.blocks, blocks)))
				r.blocks -= n
				r.dropped += n
			}
		},
	}
}

func TestLiveWorkersLoseOnlyWhatDeadOnesCannot(t *testing.T) {
	for _, c := range []struct {
		what       string
		dead, live rank
		want       [2]uint64 // the dropped blocks of the dead and the live rank
	}{
		{"idle", rank{blocks: 400, drops: 1}, rank{blocks: 600, drops: 1}, [2]uint64{125, 0}},
		{"the live rank grows meanwhile", rank{blocks: 400, drops: 1}, rank{blocks: 590, growth: 10, drops: 1}, [2]uint64{125, 0}},
		{"the dead rank's size is an estimate", rank{blocks: 400, drops: 0.9}, rank{blocks: 600, drops: 1}, [2]uint64{112, 0}},
		{"the dead rank is too small", rank{blocks: 100, drops: 1}, rank{blocks: 900, drops: 1}, [2]uint64{100, 25}},
		{"the dead rank cannot drop", rank{blocks: 400}, rank{blocks: 600, drops: 1}, [2]uint64{0, 125}},
	} {
		Excess{Share: 0.125}.Free(cachesOf(&c.dead, &c.live), cachesOf(&c.dead))
		if got := [2]uint64{c.dead.dropped, c.live.dropped}; got != c.want {
			t.Errorf("%s: the dead and the live rank dropped %v, want %v", c.what, got, c.want)
		}
	}
}
