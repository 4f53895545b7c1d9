package activity

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestHistoryHasTheLatestSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h History
		began := time.Now()
		go h.Run(t.Context(), func() Totals {
			n := uint64(min(time.Since(began), 595*time.Second).Seconds()) // the last step is idle
			return Totals{
				Events:  700 * n,
				Lag:     indexer.Histogram{Bounds: []time.Duration{time.Second, 3 * time.Second}, Counts: []uint64{n, 2 * n, n}},
				Queries: api.Latency{Count: 10 * n, Bounds: []float64{1, 2}, Cumulative: []uint64{0, 10 * n}},
			}
		})
		time.Sleep(602 * time.Second)
		got := h.Samples()
		if len(got) != kept {
			t.Fatalf("%d samples, want %d", len(got), kept)
		}
		got[0].QueryP99 = math.Round(100*got[0].QueryP99) / 100
		if want := (api.ActivitySample{AgeSeconds: 297, EventsPerSecond: 700, LagP50: 2, LagP99: 3, QueryP50: 1.5, QueryP99: 1.99}); got[0] != want {
			t.Errorf("the oldest sample is %+v, want %+v", got[0], want)
		}
		if want := (api.ActivitySample{AgeSeconds: 2}); got[kept-1] != want {
			t.Errorf("the idle sample is %+v, want %+v", got[kept-1], want)
		}
	})
}
