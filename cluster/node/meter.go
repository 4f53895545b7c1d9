package node

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	loadInterval = 2 * time.Second
	// loadWindow is the time over which a load is averaged.
	loadWindow = 10 * time.Second
)

// loadCounters are a node's totals since its start.
type loadCounters struct {
	EventBytes              uint64
	Queries, RefusedQueries uint64
	Loops, Lanes            []time.Duration // busy time of each
	CPU                     time.Duration
	Cores                   float64                  // that the process may use
	Cards                   map[string]networkCard   // by name
	ResyncWaits             map[string]time.Duration // by cause
}

type loadReading struct {
	loadCounters
	at time.Time
}

// loadMeter averages counters over the last loadWindow. The zero value is ready, and safe for concurrent use.
type loadMeter struct {
	mu       sync.Mutex
	readings []loadReading // oldest first
}

// Run reads the counters until ctx ends. read may block.
func (m *loadMeter) Run(ctx context.Context, read func() loadCounters) {
	for ctx.Err() == nil {
		r := loadReading{read(), time.Now()}
		m.mu.Lock()
		m.readings = append(m.readings[max(0, len(m.readings)-int(loadWindow/loadInterval)):], r)
		m.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-time.After(transport.UntilNextRound(time.Now(), loadInterval)):
		}
	}
}

// Load returns the load, or false if the counters could not be read during the last loadWindow.
// The time before the first reading counts as idle, so a busy start alone causes no warning.
func (m *loadMeter) Load() (load api.NodeLoad, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.readings) == 0 {
		return load, true
	}
	a, b := m.readings[0], m.readings[len(m.readings)-1]
	seconds := max(b.at.Sub(a.at), loadWindow).Seconds()
	utilization := func(busySeconds float64) float64 { return math.Round(1000*min(max(busySeconds/seconds, 0), 1)) / 1000 }
	perSecond := func(before, now uint64) float64 { return math.Round(growth(before, now) / seconds) }
	load = api.NodeLoad{
		EventBytes: uint64(growth(a.EventBytes, b.EventBytes) / seconds),
		Loop:       utilization(busiest(a.Loops, b.Loops)),
		Lane:       utilization(busiest(a.Lanes, b.Lanes)),
		CPU:        utilization((b.CPU - a.CPU).Seconds() / b.Cores),
		Cores:      b.Cores,

		Queries:        perSecond(a.Queries, b.Queries),
		RefusedQueries: perSecond(a.RefusedQueries, b.RefusedQueries),
	}
	for name, now := range b.Cards {
		before, known := a.Cards[name]
		used := utilization(8 * max(growth(before.Received, now.Received), growth(before.Sent, now.Sent)) / float64(now.Speed))
		if known && (used > load.Card || used == load.Card && now.Speed > load.CardSpeed) {
			load.Card, load.CardSpeed = used, now.Speed
		}
	}
	for _, cause := range slices.Sorted(maps.Keys(b.ResyncWaits)) {
		if share := utilization((b.ResyncWaits[cause] - a.ResyncWaits[cause]).Seconds()); share > load.ResyncWait {
			load.ResyncWaitCause = cause
			load.ResyncWait = share
		}
	}
	return load, time.Since(b.at) < loadWindow
}

// growth returns 0 for a counter that was reset.
func growth(before, now uint64) float64 { return float64(now - min(before, now)) }

func busiest(before, now []time.Duration) (seconds float64) {
	for i := range min(len(before), len(now)) {
		seconds = max(seconds, (now[i] - before[i]).Seconds())
	}
	return seconds
}
