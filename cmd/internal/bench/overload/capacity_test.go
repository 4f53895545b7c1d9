package main

import (
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

func TestCapacityIsARateThatLasts(t *testing.T) {
	for _, c := range []struct {
		name      string
		best      float64
		speeds    []float64 // the queries that the nodes serve in each second, repeated
		queued    bool      // the others wait, and are not refused
		low, high float64
	}{
		{"steady", 2000, []float64{2000}, false, 2000, 2000},
		{"one fast second", 2000, []float64{2000, 1000, 1000}, false, 900, 1010},
		{"one slow second", 2000, []float64{2000, 2000, 2000, 2000, 1000}, false, 900, 1050},
		{"growing queue", 2000, []float64{1000}, true, 900, 1050},
		{"no service", 2000, []float64{0}, false, lightDemand, lightDemand},
		{"no step passed", 0, []float64{0}, false, 0, 0},
	} {
		second := 0
		got, err := sustainedRate(c.best, func(rate float64) (limited.Timeline, error) {
			d := limited.Demand{Complete: int(min(rate, c.speeds[second%len(c.speeds)]))}
			if !c.queued {
				d.Failed = int(rate) - d.Complete
			}
			second++
			return limited.Timeline{{From: float64(second - 1), To: float64(second), Demand: d}}, nil
		})
		if err != nil || got < c.low || got > c.high {
			t.Errorf("%s: %.0f queries/s and error %v, want %.0f to %.0f", c.name, got, err, c.low, c.high)
		}
	}
}
