package meter

import "testing"

func TestPercentileIsNearestRank(t *testing.T) {
	hundred := make([]uint32, 100)
	for i := range hundred {
		hundred[i] = uint32(i + 1)
	}
	for _, c := range []struct {
		sorted []uint32
		p      float64
		want   uint32
	}{
		{nil, 50, 0},
		{[]uint32{7}, 0, 7}, {[]uint32{7}, 50, 7}, {[]uint32{7}, 100, 7},
		{[]uint32{1, 2}, 50, 1}, {[]uint32{1, 2}, 50.1, 2},
		{hundred, 50, 50}, {hundred, 99, 99}, {hundred, 99.1, 100}, {hundred, 100, 100}, {hundred, 1, 1},
	} {
		if got := Percentile(c.sorted, c.p); got != c.want {
			t.Errorf("p%v of %d values: %d, want %d", c.p, len(c.sorted), got, c.want)
		}
	}
	got := TickClock{NsPerTick: 0.5}.Percentiles([]uint32{40, 10, 30, 20}, 50, 99)
	if got[0] != 10 || got[1] != 20 {
		t.Errorf("percentiles %v, want [10 20]", got)
	}
}

func TestTickClockAgreesWithTheCPUClock(t *testing.T) {
	c := NewTickClock()
	from, cpu := Ticks(), ThreadCPUOf(func() {
		for x := uint64(1); x != 0 && x < 1<<24; x++ {
			x += x & 1 >> 63
		}
	})
	wall := float64(Ticks()-from) * c.NsPerTick
	// The thread may wait for a core, but its CPU time cannot exceed the elapsed time.
	if wall < 0.9*float64(cpu) || wall <= 0 {
		t.Errorf("%v ns by ticks, %v of CPU", wall, cpu)
	}
}
