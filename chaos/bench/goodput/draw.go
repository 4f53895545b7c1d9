package goodput

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

const (
	// A drawn workload has the requests that it needs to reach a steady load, within these bounds.
	// The lower one keeps a comparison of four policies to about a second of CPU.
	minDrawnRequests, maxDrawnRequests = 2000, 12_000
	// burstTokens bounds what a session's subagents bring each engine, so that an idle fleet meets the targets.
	burstTokens = 24_000
	// forkInterval separates the subagents of a session.
	forkInterval = 100 * time.Millisecond
)

// dice draws the parameters of a workload.
type dice struct{ *rand.Rand }

func (d dice) chance(p float64) bool { return d.Float64() < p }

// between returns a number from low to high, whose logarithm is uniform.
func (d dice) between(low, high int) int {
	return int(float64(low) * math.Pow(float64(high+1)/float64(low), d.Float64()))
}

// around returns a number within half of its mean.
func (d dice) around(mean int) int { return 1 + int(float64(mean)*(0.5+d.Float64())) }

// skewed returns a number below n. The lowest are the most likely.
func (d dice) skewed(n int) int { return int(float64(n) * math.Pow(d.Float64(), 2)) }

// sessionIDs says which requests send the same session ID.
type sessionIDs int

const (
	noID sessionIDs = iota
	idPerSession
	oneID
)

// traffic is one kind of client. Lengths are in tokens, and all but shared are means.
type traffic struct {
	weight   int // its share of the requests
	prefixes int // system prompts or documents, one of which begins each conversation
	shared   int // the length of each
	opening  int // what the first turn adds to it
	growth   int // what each later turn adds
	output   int
	turns    int  // of a conversation, at most
	think    int  // milliseconds between turns
	separate bool // a later turn replaces the task after the opening, instead of extending the history
	forks    int  // further conversations of a session, at most
	ids      sessionIDs

	samples, adapters int
	skipsCache        bool
	newAdapter        bool // each session has an adapter of its own
}

// kinds each turn a plain chat into another kind of client.
var kinds = []struct {
	name string
	vary func(t *traffic, d dice, engines int)
}{
	{"chats", func(*traffic, dice, int) {}},
	{"documents", func(t *traffic, d dice, engines int) {
		t.prefixes = d.between(2*engines, 30*engines)
		t.shared = d.between(6000, 20000)
		t.opening = d.between(100, 2000)
		t.growth = d.between(100, 600)
		t.think *= 4 // reading takes long enough for a cache to turn over
	}},
	{"questions", func(t *traffic, d dice, _ int) {
		t.opening = d.between(4000, 16000)
		t.separate = true
		t.ids = idPerSession
	}},
	{"subagents", func(t *traffic, d dice, engines int) {
		t.opening = d.between(3000, 16000)
		t.turns = d.between(1, 3)
		t.forks = engines * burstTokens / t.opening
		t.ids = idPerSession
	}},
	{"one-id", func(t *traffic, d dice, _ int) {
		t.opening = d.between(1000, 16000)
		t.turns = d.between(1, 6)
		t.ids = oneID
	}},
	{"samples", func(t *traffic, d dice, _ int) { t.samples = d.between(2, maxSamples) }},
	{"adapters", func(t *traffic, d dice, engines int) { t.adapters = d.between(2, 6*engines) }},
	{"logprobs", func(t *traffic, d dice, _ int) {
		t.shared = d.between(2000, 8000)
		t.turns = 1
		t.skipsCache = true
	}},
}

// rollouts returns the clients of reinforcement learning. Each step is a burst under a new adapter.
func (d dice) rollouts(engines int) traffic {
	t := d.chats()
	t.newAdapter = true
	t.shared = d.between(100, 1000)
	t.opening = d.between(200, 2000)
	t.turns = d.between(1, 3)
	t.forks = engines * d.between(4, 12)
	return t
}

// DrawWorkload returns a fleet and a mix of one to four kinds of client. Its name describes them.
func DrawWorkload(seed uint64) Workload {
	d := dice{rand.New(rand.NewPCG(seed, 3))}
	w := d.fleet()
	var mix []traffic
	var traits []string
	for _, i := range d.Perm(len(kinds))[:1+d.IntN(3)] {
		t := d.chats()
		kinds[i].vary(&t, d, len(w.Fleet))
		mix = append(mix, t)
		traits = append(traits, kinds[i].name)
	}
	changes := dice{rand.New(rand.NewPCG(seed, 4))}
	if changes.chance(0.2) {
		mix = append(mix, changes.rollouts(len(w.Fleet)))
		traits = append(traits, "rollouts")
	}
	w.Failovers = changes.has(&w, "failovers", 0.3)
	w.HidesSlots = changes.has(&w, "adapter slots not stated", 0.3)
	w.Name = fmt.Sprintf("seed %d: %s on %s", seed, strings.Join(traits, ", "), w.Name)
	w.setMix(mix)
	return w
}

// fleet returns a workload without traffic.
func (d dice) fleet() Workload {
	h := enginemodel.Dense()
	if d.chance(0.5) {
		h = enginemodel.Sparse()
	}
	h.KVTokens = d.between(150_000, 600_000)
	h.Slots = d.between(24, 256)
	h.AdapterSlots = d.between(2, 8)
	h.AdapterLoad = float64(d.between(30, 500)) / 1000
	w := Workload{Fleet: slices.Repeat([]enginemodel.Hardware{h}, d.between(3, 8)), Streamed: 1}
	w.Name = fmt.Sprint(len(w.Fleet), " engines")
	if d.has(&w, "one slow", 0.2) {
		w.Fleet[len(w.Fleet)-1] = h.Slower(1.5)
	}
	if d.has(&w, "silent tier", 0.35) {
		w.HostTokens = d.between(3, 10) * h.KVTokens
	}
	if d.has(&w, "partly streamed", 0.3) {
		w.Streamed = d.Float64()
	}
	w.Hybrid = d.has(&w, "hybrid", 0.2)
	w.HidesHits = d.has(&w, "hits not stated", 0.3)
	return w
}

// has draws a trait, and adds it to the workload's name.
func (d dice) has(w *Workload, trait string, p float64) bool {
	drawn := d.chance(p)
	if drawn {
		w.Name += ", " + trait
	}
	return drawn
}

func (d dice) chats() traffic {
	return traffic{
		weight:   d.between(1, 4),
		prefixes: d.between(1, 16),
		shared:   d.between(100, 4000),
		opening:  d.between(500, 6000),
		growth:   d.between(200, 1500),
		output:   d.between(60, 400),
		turns:    d.between(3, 8),
		think:    d.between(2000, 40_000),
		ids:      sessionIDs(d.IntN(2)),
	}
}

// setMix sets the traffic of a workload that has its fleet.
func (w *Workload) setMix(mix []traffic) {
	weights := 0
	for _, t := range mix {
		weights += t.weight
	}
	requests := minDrawnRequests
	w.draw = func(random *rand.Rand) []request {
		var sessions [][]request
		for kind, t := range mix {
			for left := requests * t.weight / weights; left > 0; {
				session := t.session(dice{random}, uint64(kind)+1)
				sessions = append(sessions, session)
				left -= len(session)
			}
		}
		random.Shuffle(len(sessions), func(i, j int) { sessions[i], sessions[j] = sessions[j], sessions[i] })
		return slices.Concat(sessions...)
	}
	sample := w.script(0)
	w.guess = estimateCapacity(w.Fleet, sample)
	requests = min(max(sample.steadyRequests(2*w.guess), minDrawnRequests), maxDrawnRequests)
}

// steadyRequests returns the length of a script whose warm-up, at a load, lasts as long as a request's
// mean time since its session began. In a shorter one, most sessions start before the later turns of the
// first ones arrive. The fleet then never gets the whole load, and the goodput can be three times too high.
func (s *script) steadyRequests(load float64) int {
	var age, ages time.Duration
	for i, r := range s.requests {
		if i > 0 && s.requests[i-1].continued {
			age += r.think
		} else {
			age = 0
		}
		ages += age
	}
	return int(warmupDivisor * load * ages.Seconds() / float64(len(s.sessions)))
}

// estimateCapacity returns the sessions a second that half of the fleet's time would compute.
func estimateCapacity(fleet []enginemodel.Hardware, s *script) float64 {
	h := fleet[0]
	busy := 0.0
	for _, r := range s.requests {
		decode := h.Decode(1, r.input) - h.Pass
		busy += h.Prefill(r.input/2, r.input) + decode*float64(r.output*r.sequences())
	}
	return float64(len(fleet)*len(s.sessions)) / busy / 2
}

// session returns the turns of each of a session's conversations. Different kinds share nothing.
func (t *traffic) session(d dice, kind uint64) (requests []request) {
	r := request{samples: t.samples, skipsCache: t.skipsCache}
	switch t.ids {
	case idPerSession:
		r.sessionID = d.Uint64() | 1
	case oneID:
		r.sessionID = kind
	}
	if t.adapters > 0 {
		r.adapter = 1 + d.skewed(t.adapters)
	}
	if t.newAdapter {
		r.adapter = 1 + d.IntN(math.MaxInt32)
	}
	content := mix(mix(kind, uint64(r.adapter)), uint64(d.skewed(t.prefixes)))
	shared := extend(nil, t.shared, constant(content))
	for fork := range 1 + d.IntN(t.forks+1) {
		r.forked = fork > 0
		r.think = time.Duration(fork) * forkInterval
		requests = append(requests, t.conversation(d, r, shared)...)
	}
	return requests
}

// conversation returns the turns that begin like r.
func (t *traffic) conversation(d dice, r request, shared []uint64) []request {
	tokens := t.shared + d.around(t.opening)
	history := extend(shared, tokens, constant(d.Uint64()))
	turns := make([]request, 1+d.IntN(t.turns))
	for i := range turns {
		r.input = tokens
		if i > 0 || t.separate {
			r.input += d.around(t.growth)
		}
		r.blocks = extend(history, r.input, constant(d.Uint64()))
		r.output = d.around(t.output)
		r.continued = i+1 < len(turns)
		turns[i] = r
		r.forked = false
		r.think = time.Duration(d.around(t.think)) * time.Millisecond
		if !t.separate {
			r.back = 1
			tokens = r.input
			history = r.blocks
		}
	}
	return turns
}
