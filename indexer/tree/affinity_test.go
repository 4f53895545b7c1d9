package tree

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

func TestAnOverwrittenPinIsRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x, err := Open(Config{Lanes: 1, Pin: true, NUMANode: -1})
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		if err := setAffinity(x.threads[0].tid, affinity()...); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * repinInterval)
		var set unix.CPUSet
		err = unix.SchedGetaffinity(x.threads[0].tid, &set)
		if cpu := x.Stats().Lanes[0].CPU; err != nil || set.Count() != 1 || !set.IsSet(cpu) {
			t.Errorf("the lane reports CPU %d, and may run on %x: %v", cpu, set, err)
		}
	})
}

func TestLanesFollowACpuset(t *testing.T) {
	for name, c := range map[string]struct {
		node                  int
		former, allowed, want []int
	}{
		"smaller":                {1, []int{2, 3}, []int{0, 7}, []int{7}},
		"larger elsewhere":       {-1, []int{2}, []int{0, 1, 3}, []int{3}},
		"only elsewhere":         {-1, []int{2}, []int{0, 1}, []int{0, 1}},
		"without the given node": {1, []int{2}, []int{0, 1}, nil},
		"with it again":          {1, nil, []int{0, 1, 2}, []int{2}},
	} {
		cfg := Config{Pin: true, NUMANode: c.node, System: twoSockets()}
		if got := cfg.chooseAgain(c.former, c.allowed); !slices.Equal(got, c.want) {
			t.Errorf("%s: CPUs %v, want %v", name, got, c.want)
		}
	}
}

func TestDefaultLanes(t *testing.T) {
	for _, c := range []struct{ cpus, gib, want int }{
		{1, 0, 1}, {8, 32, 1}, {16, 0, 2}, {56, 64, 7}, {192, 0, 8}, {8, 33, 2}, {4, 1000, 2}, {192, 4000, 16},
	} {
		cfg := Config{ExpectedBytes: uint64(c.gib) << 30}
		if got := cfg.defaultLanes(c.cpus); got != c.want {
			t.Errorf("%+v: %d lanes", c, got)
		}
	}
}
