package client

import (
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"
)

const (
	meanCost     = 900 * time.Microsecond // of a query at a node; see cost
	nodeCapacity = float64(time.Second / meanCost)
	queryTimeout = 100 * time.Millisecond
)

// world plays routers and nodes in virtual time. A node serves one request at a time, in order.
type world struct {
	random  *rand.Rand
	now     time.Time
	gap     func(from, to byte) time.Duration // the round trip between two zones
	noise   float64                           // the share of round trips that a scheduler delays by milliseconds
	scale   time.Duration                     // of all costs
	servers []*server
	routers []*router
	events  []event // the next one last
}

type server struct {
	zone      byte
	down      bool
	busyUntil time.Time
}

type router struct {
	zone  byte
	nodes []*nodeLoad
}

type event struct {
	at  time.Time
	run func()
}

// newWorld takes a letter for the zone of each node and router. Zones are 2 ms apart.
func newWorld(nodes, routers string, noise float64) *world {
	w := &world{random: rand.New(rand.NewPCG(1, 2)), now: time.Unix(1e9, 0), noise: noise, scale: 1}
	w.gap = func(byte, byte) time.Duration { return 2 * time.Millisecond }
	for _, zone := range []byte(nodes) {
		w.servers = append(w.servers, &server{zone: zone})
	}
	for _, zone := range []byte(routers) {
		r := &router{zone: zone}
		for i := range nodes {
			r.nodes = append(r.nodes, &nodeLoad{listedWeight: 1})
			w.after(w.exponential(time.Second/4), func() { w.probe(r, i) })
		}
		w.routers = append(w.routers, r)
	}
	return w
}

func (w *world) after(delay time.Duration, run func()) {
	at := w.now.Add(delay)
	i := sort.Search(len(w.events), func(i int) bool { return !w.events[i].at.After(at) })
	w.events = slices.Insert(w.events, i, event{at, run})
}

func (w *world) exponential(mean time.Duration) time.Duration {
	return time.Duration(w.random.ExpFloat64() * float64(mean))
}

// cost mixes short prompts with some that take ten or a hundred times as long.
func (w *world) cost() time.Duration {
	switch draw := w.random.IntN(100); {
	case draw == 0:
		return 20 * time.Millisecond
	case draw <= 25:
		return 2200 * time.Microsecond
	}
	return 200 * time.Microsecond
}

// request returns the latency. The machines of one zone differ by up to 0.4 ms.
func (w *world) request(r *router, node int, cost time.Duration) time.Duration {
	s := w.servers[node]
	wait := max(0, s.busyUntil.Sub(w.now))
	s.busyUntil = w.now.Add(wait + cost)
	latency := wait + cost + time.Duration(1+node%5)*100*time.Microsecond + w.exponential(100*time.Microsecond)
	if s.zone != r.zone {
		latency += w.gap(r.zone, s.zone)
	}
	if w.random.Float64() < w.noise {
		latency += w.exponential(4 * time.Millisecond)
	}
	return latency
}

func (w *world) probe(r *router, node int) {
	roundTrip := w.request(r, node, 0)
	w.after(roundTrip, func() { r.nodes[node].probed(roundTrip, r.nodes) })
	w.after(time.Second+w.exponential(time.Second/20), func() { w.probe(r, node) })
}

type tally struct {
	byNode             []int
	total, local, late int
}

func (c tally) localShare() float64 { return float64(c.local) / float64(c.total) }
func (c tally) lateShare() float64  { return float64(c.late) / float64(c.total) }

func (c tally) busiest() float64 {
	return float64(slices.Max(c.byNode)*len(c.byNode)) / float64(c.total)
}

// run sends queries at a total rate from random routers.
func (w *world) run(seconds int, rate float64) tally {
	c := tally{byNode: make([]int, len(w.servers))}
	for end := w.now.Add(time.Duration(seconds) * time.Second); w.now.Before(end); {
		next := w.now.Add(w.exponential(time.Duration(float64(time.Second) / rate)))
		for last := len(w.events) - 1; w.events[last].at.Before(next); last = len(w.events) - 1 {
			e := w.events[last]
			w.events = w.events[:last]
			w.now = e.at
			e.run()
		}
		w.now = next
		w.query(w.routers[w.random.IntN(len(w.routers))], &c)
	}
	return c
}

func (w *world) query(r *router, c *tally) {
	began := w.now
	i := pickNode(r.nodes, nil, began)
	c.total++
	if i < 0 {
		c.late++
		return
	}
	c.byNode[i]++
	if w.servers[i].zone == r.zone {
		c.local++
	}
	outcome := outcomeResponded
	latency := w.request(r, i, w.scale*w.cost())
	if latency > queryTimeout || w.servers[i].down {
		outcome = outcomeFailed
		c.late++
	}
	w.after(min(latency, queryTimeout), func() { r.nodes[i].done(outcome, began, w.now) })
}

func TestLightLoadStaysInItsZone(t *testing.T) {
	for _, c := range []struct {
		nodes, routers string
		rate           float64
	}{
		{"abc", "a", 2},
		{"abc", "a", 200},
		{"aabbcc", "b", 20},
		{"abcabcabcabcabc", "abcabcabcabcabcabcabcabc", 1000},
		{"abbbbbbccccc", "a", 50},
	} {
		for _, noise := range []float64{0, 0.05, 0.25} {
			w := newWorld(c.nodes, c.routers, noise)
			w.run(10, c.rate)
			got := w.run(60, c.rate).localShare()
			if got < 0.9 {
				t.Errorf("%v, noise %v: %.0f %% of the queries stay in their zone", c, noise, 100*got)
			}
		}
	}
}

func TestLongPromptsAreNoSignOfLoad(t *testing.T) {
	w := newWorld("abc", "a", 0.05)
	w.scale = 4
	w.run(10, 20)
	if got := w.run(300, 20); got.localShare() < 0.9 {
		t.Errorf("%+v", got)
	}
}

func TestOneNetworkIsUsedEvenly(t *testing.T) {
	// In the last case, the nodes are all 30 ms from the router, and differ by up to 3 ms.
	for _, c := range [][2]string{{"aaa", "a"}, {"aaaa", "a"}, {"aaaaaaaa", "aaaaaaaaaaaa"}, {"bcde", "a"}} {
		for _, noise := range []float64{0, 0.25, 0.6} {
			for _, use := range []float64{0.02, 0.5} {
				w := newWorld(c[0], c[1], noise)
				w.gap = func(_, to byte) time.Duration { return time.Duration(30+to-'b') * time.Millisecond }
				got := w.run(20, use*nodeCapacity*float64(len(c[0]))).busiest()
				if got > 1.1 {
					t.Errorf("%v, noise %v, use %v: the busiest node has %.2f times the mean", c, noise, use, got)
				}
			}
		}
	}
}

func TestBusyNearNodesSpillAndGetTheirQueriesBack(t *testing.T) {
	for _, routers := range []string{"a", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"} {
		w := newWorld("abc", routers, 0.05)
		w.run(20, 100)
		for range 2 {
			onset := w.run(10, 1.8*nodeCapacity)
			busy := w.run(20, 1.8*nodeCapacity)
			w.run(10, 100)
			after := w.run(10, 100)
			if onset.lateShare() > 0.005 || busy.lateShare() > 0.002 {
				t.Errorf("%d routers: %d of %d queries time out at first, and then %d of %d", len(routers), onset.late, onset.total, busy.late, busy.total)
			}
			if after.localShare() < 0.9 {
				t.Errorf("%d routers: %.0f %% of the queries have returned", len(routers), 100*after.localShare())
			}
		}
	}
}

func TestEquallyBusyZonesKeepMostOfTheirQueries(t *testing.T) {
	w := newWorld("aabbcc", "abcabcabc", 0.05)
	w.run(10, 3*nodeCapacity)
	got := w.run(20, 3*nodeCapacity)
	if got.localShare() < 0.9 || got.busiest() > 1.1 || got.lateShare() > 0.002 {
		t.Errorf("%+v", got)
	}
}

func TestTheNextZoneStandsInForAFailedOne(t *testing.T) {
	w := newWorld("abc", "a", 0.05)
	w.gap = func(_, to byte) time.Duration {
		return map[byte]time.Duration{'b': 2 * time.Millisecond, 'c': 30 * time.Millisecond}[to]
	}
	w.run(20, 100)
	for range 2 {
		w.servers[0].down = true
		if got := w.run(20, 100); got.late > 8 || got.byNode[1] < got.total*9/10 {
			t.Errorf("while the near node is down: %+v", got)
		}
		w.servers[0].down = false
		w.run(17, 100)
		if got := w.run(10, 100); got.localShare() < 0.9 {
			t.Errorf("after its return: %+v", got)
		}
	}
}

func TestToldZoneIsPreferredUntilItIsBusyOrFails(t *testing.T) {
	for _, gap := range []time.Duration{0, 600 * time.Microsecond} {
		for _, noise := range []float64{0, 0.25} {
			w := newWorld("abc", "c", noise)
			w.gap = func(byte, byte) time.Duration { return gap }
			w.routers[0].nodes[0].otherZone = true
			w.routers[0].nodes[1].otherZone = true
			light := w.run(60, 100)
			busy := w.run(20, 1.5*nodeCapacity)
			w.servers[2].down = true
			failed := w.run(20, 100)
			t.Logf("gap %v, noise %v: %.3f stay; %.3f are late under load, and %.3f after a failure",
				gap, noise, light.localShare(), busy.lateShare(), failed.lateShare())
			if light.localShare() < 0.9 || max(busy.lateShare(), failed.lateShare()) > 0.01 {
				t.Error("want 0.9 in the zone, and at most 0.01 late")
			}
		}
	}
}
