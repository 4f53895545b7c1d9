package node

import (
	"context"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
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

// networkCard is a network card's speed in bits per second, and its totals in bytes.
type networkCard struct{ Speed, Received, Sent uint64 }

// findCards returns a function that reads the cards in net, which is /sys/class/net. It omits cards that report
// no speed, and virtual interfaces, whose speed is nominal.
func findCards(net fs.FS) (read func() map[string]networkCard) {
	devices, _ := fs.Glob(net, "*/device") // fails only for an invalid pattern
	return func() map[string]networkCard {
		cards := map[string]networkCard{}
		for _, device := range devices {
			name := path.Dir(device)
			number := func(file string) uint64 {
				text, _ := fs.ReadFile(net, path.Join(name, file))                 // fails while the link is down
				n, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64) // an unknown speed is -1
				return n
			}
			if mbit := number("speed"); mbit > 0 {
				cards[name] = networkCard{mbit * 1e6, number("statistics/rx_bytes"), number("statistics/tx_bytes")}
			}
		}
		return cards
	}
}

// peerLoadWait bounds the delay that a slow node adds to a status page. Its response still serves later requests.
const peerLoadWait = 100 * time.Millisecond

// peerLoads fetches the loads of other nodes on demand, and caches them. It is safe for concurrent use.
type peerLoads struct {
	// Fetch asks one node. It must return when ctx ends.
	Fetch func(ctx context.Context, name string) (api.NodeLoad, error)

	mu    sync.Mutex
	peers map[string]*peerLoad
}

type peerLoad struct {
	load            api.NodeLoad
	asked, received time.Time
	done            chan struct{} // closed when the latest request has ended
}

// Loads returns the loads of those nodes that have responded during the last loadWindow.
func (p *peerLoads) Loads(names []string) map[string]api.NodeLoad {
	ctx, cancel := context.WithTimeout(context.Background(), peerLoadWait)
	defer cancel()
	for _, done := range p.refresh(names) {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	loads := map[string]api.NodeLoad{}
	for _, name := range names {
		if x := p.peers[name]; x != nil && time.Since(x.received) < loadWindow {
			loads[name] = x.load
		}
	}
	return loads
}

// refresh starts the requests that are due, and returns those that are worth waiting for.
func (p *peerLoads) refresh(names []string) (pending []chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers == nil {
		p.peers = map[string]*peerLoad{}
	}
	maps.DeleteFunc(p.peers, func(_ string, x *peerLoad) bool { return time.Since(x.asked) > loadWindow })
	for _, name := range names {
		if p.peers[name] == nil {
			p.peers[name] = &peerLoad{}
		}
		x := p.peers[name]
		if time.Since(x.asked) >= loadInterval {
			x.asked, x.done = time.Now(), make(chan struct{})
			go p.ask(name, x, x.done)
		}
		if time.Since(x.asked) < peerLoadWait {
			pending = append(pending, x.done)
		}
	}
	return pending
}

func (p *peerLoads) ask(name string, x *peerLoad, done chan struct{}) {
	defer close(done)
	ctx, cancel := context.WithTimeout(context.Background(), loadInterval)
	defer cancel()
	if load, err := p.Fetch(ctx, name); err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		x.load, x.received = load, time.Now()
	}
}
