package goodput

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// clock returns the time at which a router sees an event. tokens is the prompt of an arrival, and otherwise 0.
type clock func(now time.Duration, tokens int) time.Duration

func exactClock(*rand.Rand) clock {
	return func(now time.Duration, _ int) time.Duration { return now }
}

// jitteryClock sees events 30 ms late on average, and pauses for half a second before one in fifty.
func jitteryClock(random *rand.Rand) clock {
	var seen time.Duration
	return func(now time.Duration, _ int) time.Duration {
		delay := 0.03 * random.ExpFloat64()
		if random.IntN(50) == 0 {
			delay += 0.5
		}
		seen = max(seen, now+seconds(delay))
		return seen
	}
}

// unpacedClock is a router's in a replay at full speed. It advances with the CPU time of each
// event, which is unrelated to the engines' time.
func unpacedClock(random *rand.Rand) clock {
	var seen time.Duration
	return func(_ time.Duration, tokens int) time.Duration {
		seen += seconds((0.5e-3 + 0.5e-6*float64(tokens)) * random.ExpFloat64())
		if random.IntN(200) == 0 {
			seen += seconds(0.1 * random.ExpFloat64())
		}
		return seen
	}
}

// starvedClock is unpacedClock on an overloaded machine.
func starvedClock(random *rand.Rand) clock {
	unpaced := unpacedClock(random)
	return func(now time.Duration, tokens int) time.Duration { return 6 * unpaced(now, tokens) }
}

// inBursts returns the script with arrivals in groups of about ten, as in the public conversation trace.
func inBursts(s script) *script {
	s.sessions = slices.Clone(s.sessions)
	for i := range s.sessions {
		s.sessions[i].at -= math.Mod(s.sessions[i].at, 10)
	}
	return &s
}

// clocked is a router that reads its own clock. It counts what it sends to each engine.
type clocked struct {
	router
	clock          clock
	requests       []request
	sent, uncached []int // requests and tokens
}

func (c clocked) route(now time.Duration, id int, scores []score) int {
	tokens := c.requests[id].input
	engine := c.router.route(c.clock(now, tokens), id, scores)
	c.sent[engine]++
	c.uncached[engine] += tokens - int(scores[engine].reusable)
	return engine
}

func (c clocked) firstToken(now time.Duration, id, engine int) {
	c.router.firstToken(c.clock(now, 0), id, engine)
}

func (c clocked) finish(now time.Duration, id, engine, cached int) {
	c.router.finish(c.clock(now, 0), id, engine, cached)
}

func imbalance(byEngine []int) float64 {
	sum := 0
	for _, n := range byEngine {
		sum += n
	}
	return float64(slices.Max(byEngine)*len(byEngine)) / float64(sum)
}

func TestEqualEnginesAreUsedEvenly(t *testing.T) {
	const (
		minReuse     = 0.95 // of the reuse on the engines' clock
		maxImbalance = 1.25 // busiest engine over the mean
	)
	const seed, traceLoad, capacity = 7, 3.4, 1 << 20
	w, err := LoadWorkload("conversation", t.TempDir(), 0)
	if err != nil {
		t.Fatal(err)
	}
	steady, exactReuse := w.script(seed), 0
	for _, c := range []struct {
		name     string
		script   *script
		clock    func(*rand.Rand) clock
		load     float64
		replicas int
		streamed share
		flat     bool // no duration depends on the prompt
	}{
		{"the engines' clock", steady, exactClock, traceLoad, 1, 1, false},
		{"an unpaced replay", steady, unpacedClock, traceLoad, 1, 1, false},
		{"bursts on an overloaded machine", inBursts(*steady), starvedClock, traceLoad, 1, 1, false},
		{"jitter", steady, jitteryClock, traceLoad, 1, 0.5, false},
		{"flat timing", steady, exactClock, traceLoad, 1, 1, true},
		{"flat timing, not streamed", steady, exactClock, traceLoad, 1, 0, true},
		{"an almost idle fleet", steady, jitteryClock, traceLoad / 10, 4, 1, false},
	} {
		s, random := &simulation{script: c.script, streamed: c.streamed}, rand.New(rand.NewPCG(seed, 2))
		for _, h := range w.Fleet {
			if h.KVTokens = capacity; c.flat {
				h.Token, h.Context = 0, 0
			}
			s.fleet = append(s.fleet, h)
		}
		r := clocked{newReplicas(s, c.replicas, Kvcluster, random), c.clock(random), s.requests, make([]int, len(s.fleet)), make([]int, len(s.fleet))}
		s.router = r
		reuse := s.run(c.load, 1).cached
		if requests, tokens := imbalance(r.sent), imbalance(r.uncached); max(requests, tokens) > maxImbalance {
			t.Errorf("%s: the busiest engine has %.2f times the mean of requests, and %.2f of tokens", c.name, requests, tokens)
		}
		if exactReuse = cmp.Or(exactReuse, reuse); float64(reuse) < minReuse*float64(exactReuse) {
			t.Errorf("%s: %d tokens reused, and %d on the engines' clock", c.name, reuse, exactReuse)
		}
	}
}
