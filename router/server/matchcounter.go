package server

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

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
