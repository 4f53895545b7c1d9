package server

import (
	"context"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	activityStep  = 5 * time.Second
	activitySteps = 60 // steps
)

// activityTotals are a node's counters since its start. They never decrease.
type activityTotals struct {
	Events  uint64
	Lag     indexer.Histogram
	Queries api.Latency
	Matches *api.Matches // the exception: a window, of all nodes
}

type timedSample struct {
	api.ActivitySample
	end time.Time
}

// activityHistory holds a node's event rate, ingest lag, query latency and match share of the last minutes, so that
// the dashboard's plots are filled when it opens. The zero value is empty, and safe for concurrent use.
type activityHistory struct {
	mu      sync.Mutex
	samples []timedSample // oldest first
}

// Run adds a sample at every step until ctx ends.
func (h *activityHistory) Run(ctx context.Context, read func() activityTotals) {
	before := read()
	began := time.Now()
	for tick := time.Tick(activityStep); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		now := read()
		s := timedSample{end: time.Now()}
		s.EventsPerSecond = float64(now.Events-before.Events) / max(s.end.Sub(began), activityStep).Seconds()
		s.LagP50, s.LagP99 = quantiles(cumulative(now.Lag), cumulative(before.Lag))
		s.QueryP50, s.QueryP99 = quantiles(now.Queries, before.Queries)
		if m := now.Matches; m != nil {
			s.MatchShare = new(float64(m.MatchedBlocks) / float64(m.QueriedBlocks))
		}
		before = now
		began = s.end
		h.mu.Lock()
		h.samples = append(h.samples[max(0, len(h.samples)-activitySteps+1):], s)
		h.mu.Unlock()
	}
}

// Samples returns the history, oldest first.
func (h *activityHistory) Samples() (out []api.ActivitySample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.samples {
		s.AgeSeconds = uint64(time.Since(s.end) / time.Second)
		out = append(out, s.ActivitySample)
	}
	return out
}

func cumulative(h indexer.Histogram) (l api.Latency) {
	for i, n := range h.Counts {
		l.Count += n
		if i < len(h.Bounds) {
			l.Bounds = append(l.Bounds, h.Bounds[i].Seconds())
			l.Cumulative = append(l.Cumulative, l.Count)
		}
	}
	return l
}

// quantiles interpolates p50 and p99 of the values between two readings of a histogram. They are 0 without values,
// and at most the highest bound.
func quantiles(now, before api.Latency) (p50, p99 float64) {
	if now.Count == before.Count {
		return 0, 0
	}
	at := func(quantile float64) float64 {
		rank := quantile * float64(now.Count-before.Count)
		low := 0.0
		below := 0.0
		for i, bound := range now.Bounds {
			upTo := float64(now.Cumulative[i] - before.Cumulative[i])
			if upTo >= rank {
				return low + (bound-low)*(rank-below)/(upTo-below)
			}
			low = bound
			below = upTo
		}
		return low
	}
	return at(0.5), at(0.99)
}
