package resources

import (
	"fmt"
	"testing"
	"testing/fstest"
	"time"
)

const gib = 1 << 30

// sharedMachine has 64 GiB. Page cache fills whatever the processes leave.
type sharedMachine struct {
	others, swap uint64
	arcstats     string
}

// budgetOf returns the default budget of a node of that size. beside is the size of further nodes.
func (m sharedMachine) budgetOf(n *neighborhood, own, beside uint64, second int) uint64 {
	const total = 64 * gib
	available := total - min(total, m.others+own+beside)
	info := fmt.Sprintf("MemTotal: %d kB\nMemFree: 1024 kB\nMemAvailable: %d kB\nSwapFree: %d kB\n", total>>10, available>>10, m.swap>>10)
	n.readFrom(fstest.MapFS{
		"proc/meminfo":                {Data: []byte(info)},
		"proc/self/status":            {Data: fmt.Appendf(nil, "RssAnon:\t%d kB\n", own>>10)},
		"proc/spl/kstat/zfs/arcstats": {Data: []byte(m.arcstats)},
	}, nil, true)
	return n.reduce(total, own, time.Unix(int64(second), 0))
}

func TestDefaultBudgetIsWhatTheMachineHasLeft(t *testing.T) {
	const own = 16 * gib
	arcstats := fmt.Sprintf("name type data\nc_min 4 %d\nsize 4 %d\n", 2*gib, 26*gib)
	for name, c := range map[string]struct {
		machine sharedMachine
		want    uint64
	}{
		"alone, with a full page cache": {sharedMachine{}, 64 * gib},
		"beside an engine":              {sharedMachine{others: 40 * gib}, 23 * gib},
		"swap adds nothing":             {sharedMachine{others: 40 * gib, swap: 32 * gib}, 23 * gib},
		"the cache of ZFS is free":      {sharedMachine{others: 40 * gib, arcstats: arcstats}, 47 * gib},
	} {
		if got := c.machine.budgetOf(new(neighborhood), own, 0, 0); got != c.want {
			t.Errorf("%s: the budget is %d MiB, want %d", name, got>>20, c.want>>20)
		}
	}
}

func TestMachineWithoutStatisticsLeavesTheBudget(t *testing.T) {
	var n neighborhood
	n.readFrom(fstest.MapFS{}, nil, true)
	if got := n.reduce(8*gib, gib, time.Unix(0, 0)); got != 8*gib {
		t.Errorf("the budget is %d", got)
	}
}

func TestNodeMakesWayForAnEngineThatStartsLater(t *testing.T) {
	var n neighborhood
	var m sharedMachine
	own := uint64(50 * gib)
	for second := range 300 {
		m.others = min(uint64(second)*gib, 40*gib)
		if m.others+own > 64*gib {
			t.Fatalf("after %d s, the node has %d MiB beside the engine's %d", second, own>>20, m.others>>20)
		}
		own = min(own, m.budgetOf(&n, own, 0, second)/8*7)
	}
	if own < 19*gib || own > 21*gib {
		t.Errorf("the node ends with %d MiB of the 24 GiB that are left", own>>20)
	}
}

func TestPassingPeakOfANeighborCostsFewerBlocks(t *testing.T) {
	for name, c := range map[string]struct {
		peak    sharedMachine
		seconds int
		keeps   uint64 // at least, and less than a GiB more
	}{
		"it passes":                 {sharedMachine{others: 20 * gib}, 50, 40 * gib},
		"it lasts":                  {sharedMachine{others: 20 * gib}, 200, 37 * gib},
		"it fills memory, not swap": {sharedMachine{others: 60 * gib, swap: 64 * gib}, 50, 29 * gib},
	} {
		var n neighborhood
		own := uint64(40 * gib)
		for second := range 10 + c.seconds {
			var m sharedMachine
			if second >= 10 {
				m = c.peak
			}
			own = min(own, m.budgetOf(&n, own, 0, second)/8*7)
		}
		if own < c.keeps || own > c.keeps+gib {
			t.Errorf("%s: the node keeps %d MiB, want %d", name, own>>20, c.keeps>>20)
		}
	}
}

func TestTwoNodesDivideTheirMachine(t *testing.T) {
	m := sharedMachine{others: 4 * gib}
	var nodes [2]neighborhood
	own := [2]uint64{50 * gib, gib}
	for second := range 3000 {
		i := second % 2
		own[i] = min(own[i]+gib/4, m.budgetOf(&nodes[i], own[i], own[1-i], second)/8*7)
		if m.others+own[0]+own[1] > 63*gib {
			t.Fatalf("after %d s, the nodes have %v", second, own)
		}
	}
	if min(own[0], own[1]) < 26*gib {
		t.Errorf("the nodes end with %v", own)
	}
}
