package server

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"sync"
	"sync/atomic"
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

// activityTotals is called once per activityStep.
func (r *Router) activityTotals() (t activityTotals) {
	t.Events, t.Lag = r.cluster.IngestTotals()
	t.Queries = r.metrics.Latency("/query", "/query_by_hash")
	r.stepMatches()
	t.Matches = r.matches.Sum()
	return t
}

const (
	windowSteps = 12
	// remoteTTL is how long another node's window counts. It allows for one lost message.
	remoteTTL = 5 * activityStep / 2
)

// matchCounter counts how much of this node's queries the best rank held, and has the same figures of the other nodes.
// A client usually stays with one node. The zero value is empty, and safe for concurrent use.
type matchCounter struct {
	queries, queried, matched atomic.Uint64
	lastMatch                 atomic.Uint64 // queries, as of the latest one that matched

	mu      sync.Mutex               // guards the fields below
	earlier [windowSteps]api.Matches // the totals at the last steps, oldest first
	others  map[uint64]remoteWindow  // by process
}

type remoteWindow struct {
	api.Matches
	at time.Time
}

// Count adds a query.
func (m *matchCounter) Count(blocks, matched uint64) {
	if blocks == 0 {
		return
	}
	n := m.queries.Add(1)
	m.queried.Add(blocks)
	if matched > 0 {
		m.matched.Add(matched)
		m.lastMatch.Store(n)
	}
}

// Totals returns this node's figures since its start.
func (m *matchCounter) Totals() api.Matches {
	last := m.lastMatch.Load() // in the reverse order of Count, so that no part exceeds its whole
	t := api.Matches{MatchedBlocks: m.matched.Load(), QueriedBlocks: m.queried.Load(), Queries: m.queries.Load()}
	t.Unmatched = t.Queries - last
	return t
}

func (m *matchCounter) windowLocked() api.Matches {
	now := m.Totals()
	before := m.earlier[0]
	w := api.Matches{WindowSeconds: uint64(windowSteps * activityStep / time.Second), Queries: now.Queries - before.Queries}
	if w.Queries > 0 {
		w.QueriedBlocks = now.QueriedBlocks - before.QueriedBlocks
		w.MatchedBlocks = now.MatchedBlocks - before.MatchedBlocks
		w.Unmatched = now.Unmatched
	}
	return w
}

// Step moves this node's window on, and returns it for the other nodes.
func (m *matchCounter) Step() api.Matches {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.windowLocked()
	copy(m.earlier[:], m.earlier[1:])
	m.earlier[windowSteps-1] = m.Totals()
	maps.DeleteFunc(m.others, func(_ uint64, h remoteWindow) bool { return time.Since(h.at) > remoteTTL })
	return w
}

// Receive stores the window of another node's process.
func (m *matchCounter) Receive(process uint64, w api.Matches) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.others == nil {
		m.others = map[uint64]remoteWindow{}
	}
	m.others[process] = remoteWindow{w, time.Now()}
}

// Sum returns the windows of all nodes, or nil without queries.
func (m *matchCounter) Sum() *api.Matches {
	m.mu.Lock()
	defer m.mu.Unlock()
	sum := m.windowLocked()
	for _, w := range m.others {
		sum.Queries += w.Queries
		sum.QueriedBlocks += w.QueriedBlocks
		sum.MatchedBlocks += w.MatchedBlocks
		sum.Unmatched += w.Unmatched
	}
	if sum.QueriedBlocks == 0 {
		return nil
	}
	return &sum
}

// relayedMatches travels between nodes like a router's report. No valid report begins with matchesPrefix, so
// clients cannot send one.
type relayedMatches struct {
	Process uint64      `json:"process"`
	Window  api.Matches `json:"window"`
}

const matchesPrefix = "matches "

// stepMatches tells the other nodes about this node's recent queries.
func (r *Router) stepMatches() {
	m := relayedMatches{r.process, r.matches.Step()}
	if m.Window.Queries > 0 {
		body, _ := json.Marshal(m) // has only integers
		r.cluster.RelayReport(append([]byte(matchesPrefix), body...), false)
	}
}

// receiveMatches reports whether a relayed body came from stepMatches.
func (r *Router) receiveMatches(body []byte) bool {
	var m relayedMatches
	body, ok := bytes.CutPrefix(body, []byte(matchesPrefix))
	if !ok || json.Unmarshal(body, &m) != nil {
		return false
	}
	r.matches.Receive(m.Process, m.Window)
	return true
}

func (c *call) wholePrompt() api.WholePrompt {
	if header := c.r.Header[api.WholePromptHeader]; len(header) > 0 {
		return api.ParseWholePrompt(header[0])
	}
	return api.WholePrompt{}
}
