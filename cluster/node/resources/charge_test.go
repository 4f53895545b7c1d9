package resources

import (
	"fmt"
	"testing"
	"testing/fstest"
	"time"
)

func chargeOn(groups, status string, files map[string]string) charge {
	root := machine(groups, files)
	root["proc/self/status"] = &fstest.MapFile{Data: []byte(status)}
	return readCharge(root, cgroupLimits(root))
}

func TestChargeOfOthers(t *testing.T) {
	type files = map[string]string
	const status = "Name:\tkvcluster\nRssAnon:\t 2 kB\nVmSwap:\t 1 kB\n"
	for name, c := range map[string]struct {
		groups       string
		files        files
		others, left uint64
	}{
		"no limit":          {"0::/", files{"memory.stat": "anon 9000"}, 0, unlimited},
		"no statistics":     {"0::/", files{"memory.max": "9000"}, 0, 9000},
		"cache and sockets": {"0::/", files{"memory.max": "9000", "memory.stat": "anon 2048\nfile 5000\nsock 2000", "memory.swap.current": "1024"}, 0, 9000},
		"tmpfs":             {"0::/", files{"memory.max": "9000", "memory.stat": "anon 2048\nshmem 1600", "memory.swap.current": "1024"}, 1600, 7300},
		"a crowded slice":   {"0::/s/u", files{"s/u/memory.max": "8000", "s/memory.max": "9000", "s/memory.stat": "anon 3648"}, 1600, 7300},
		"v1 with swap":      {"4:memory:/", files{"memory/memory.memsw.limit_in_bytes": "9000", "memory/memory.stat": "total_rss 2848\ntotal_swap 1824"}, 1600, 7300},
		"v1":                {"4:memory:/", files{"memory/memory.limit_in_bytes": "9000", "memory/memory.stat": "total_rss 3648\ntotal_swap 1024"}, 1600, 7300},
	} {
		if got, want := chargeOn(c.groups, status, c.files), (charge{1024, c.others, c.left}); got != want {
			t.Errorf("%s: %+v, want %+v", name, got, want)
		}
	}
}

func FuzzCharge(f *testing.F) {
	f.Add("RssAnon: 1 kB\n", "anon 5000\nswapcached 7\n", "3")
	f.Fuzz(func(t *testing.T, status, stat, swap string) {
		c := chargeOn("0::/", status, map[string]string{"memory.max": "9000", "memory.stat": stat, "memory.swap.current": swap})
		if c.left > 9000-min(9000, c.others) {
			t.Errorf("%+v under a limit of 9000", c)
		}
	})
}

func TestFullNodesDivideTheirLimit(t *testing.T) {
	const limit = 1000 << 20
	needed := []uint64{800 << 20, 50 << 20, 50 << 20}
	nodes := make([]neighborhood, len(needed))
	for second := range int64(1500) {
		i, all := second%3, needed[0]+needed[1]+needed[2]
		if all > limit {
			t.Fatalf("after %d s, the nodes need %v", second, needed)
		}
		nodes[i].charge = chargeOn("0::/", fmt.Sprint("RssAnon: ", needed[i]), map[string]string{"memory.max": fmt.Sprint(limit), "memory.stat": fmt.Sprint("anon ", all)})
		needed[i] = min(needed[i]+10<<20, nodes[i].reduce(limit, needed[i], time.Unix(second, 0))/8*7)
	}
	if min(needed[0], needed[1], needed[2]) < limit*0.3 {
		t.Errorf("the nodes end with %v", needed)
	}
}

func TestNeighborsSpikeCostsAtMostAQuarter(t *testing.T) {
	var n neighborhood // the others leave nothing
	needed := uint64(2800)
	for second := range int64(600) {
		needed = min(needed, n.reduce(4000, needed, time.Unix(second, 0))/8*7)
		if second <= 60 && needed != 2100 {
			t.Fatalf("after %d s, the node keeps %d of 2800", second, needed)
		}
	}
	if needed > 1400 {
		t.Errorf("a lasting shortage leaves the node %d of 2800", needed)
	}
}

func TestLargeNeighborCostsBlocksOnlyInAShortage(t *testing.T) {
	const needed, budget = 200 << 20, 256 << 20
	for name, c := range map[string]struct {
		resident, swapped uint64 // of the neighbor
		keeps             bool
	}{
		"3 GiB are free":           {61 << 30, 0, true},
		"100 MiB are free":         {64<<30 - 300<<20, 0, true},
		"the neighbor has swapped": {40 << 30, 30 << 30, true},
		"10 MiB are free":          {64<<30 - 210<<20, 0, false},
	} {
		n := neighborhood{charge: chargeOn("0::/", fmt.Sprint("RssAnon: ", needed), map[string]string{
			"memory.max":          fmt.Sprint(64 << 30),
			"memory.stat":         fmt.Sprint("anon ", c.resident+needed),
			"memory.swap.current": fmt.Sprint(c.swapped),
		})}
		if fits := n.reduce(budget, needed, time.Unix(0, 0)) / 8 * 7; fits >= needed != c.keeps {
			t.Errorf("%s: %d bytes fit, and the node needs %d", name, fits, needed)
		}
	}
}
