package server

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
		var h activityHistory
		began := time.Now()
		go h.Run(t.Context(), func() activityTotals {
			n := uint64(min(time.Since(began), 595*time.Second).Seconds()) // the last step is idle
			return activityTotals{
				Events:  700 * n,
				Lag:     indexer.Histogram{Bounds: []time.Duration{time.Second, 3 * time.Second}, Counts: []uint64{n, 2 * n, n}},
				Queries: api.Latency{Count: 10 * n, Bounds: []float64{1, 2}, Cumulative: []uint64{0, 10 * n}},
			}
		})
		time.Sleep(602 * time.Second)
		got := h.Samples()
		if len(got) != activitySteps {
			t.Fatalf("%d samples, want %d", len(got), activitySteps)
		}
		got[0].QueryP99 = math.Round(100*got[0].QueryP99) / 100
		if want := (api.ActivitySample{AgeSeconds: 297, EventsPerSecond: 700, LagP50: 2, LagP99: 3, QueryP50: 1.5, QueryP99: 1.99}); got[0] != want {
			t.Errorf("the oldest sample is %+v, want %+v", got[0], want)
		}
		if want := (api.ActivitySample{AgeSeconds: 2}); got[activitySteps-1] != want {
			t.Errorf("the idle sample is %+v, want %+v", got[activitySteps-1], want)
		}
	})
}

func TestMatchesCoverTheLastMinuteOfAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m, other matchCounter
		after := func(steps int, want api.Matches) {
			t.Helper()
			for range steps {
				time.Sleep(activityStep)
				m.Step()
			}
			want.WindowSeconds = 60
			if got := m.Sum(); (got == nil) != (want.Queries == 0) || got != nil && *got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		}
		m.Count(10, 4)
		m.Count(5, 0)
		m.Count(0, 0)
		other.Count(20, 20)
		m.Receive(1, other.Step())
		m.Receive(1, other.Step())
		after(2, api.Matches{Queries: 3, QueriedBlocks: 35, MatchedBlocks: 24, Unmatched: 1})
		after(9, api.Matches{Queries: 2, QueriedBlocks: 15, MatchedBlocks: 4, Unmatched: 1})
		after(1, api.Matches{})
		m.Count(3, 0)
		after(0, api.Matches{Queries: 1, QueriedBlocks: 3, Unmatched: 2})
	})
}
