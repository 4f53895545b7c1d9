package driver

import "testing"

func TestSearchReportsOnlyALoadThatHeldForTheWindow(t *testing.T) {
	for _, limit := range []float64{0, 30, 100, 777} {
		got, err := HighestLoad(100, 10, func(load float64, seconds int) bool {
			return load <= limit || seconds < 10 && load <= 1.15*limit
		})
		if (err != nil) != (limit == 0) || got > limit || got < limit/Resolution {
			t.Errorf("limit %v: found %v, %v", limit, got, err)
		}
	}
}
