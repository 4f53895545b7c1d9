package goodput

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

const (
	// chatShare is the part of the fleet's time that the chats beside a batch need.
	chatShare = 0.1
	// A batch begins after batchBegins, and lasts batchTurnovers times as long as one of its requests on a full engine.
	batchBegins    = time.Minute
	batchTurnovers = 20
	// batchRamp is the time in which a batch's client opens all its connections.
	batchRamp = time.Second
	// spareSessions is the margin of a closed loop's script over what a full fleet is expected to finish.
	spareSessions = 1.5
)

// size is the tokens of a request.
type size struct {
	input, output int
	cached        int // of input
}

// reuse returns a request's size with the cache hit that its conversation allows.
func reuse(requests []request, id int) size {
	r := &requests[id]
	z := size{input: r.input, output: r.output}
	if r.back > 0 {
		z.cached = min(requests[id-r.back].input, r.input)
	}
	return z
}

func meanSize(requests []request) size {
	var sum size
	for id := range requests {
		z := reuse(requests, id)
		sum.input += z.input
		sum.output += z.output
		sum.cached += z.cached
	}
	return size{sum.input / len(requests), sum.output / len(requests), sum.cached / len(requests)}
}

// runAtOnce returns how many such requests full engines run. The slots limit that, or the memory, or the rate at which
// prefills supply requests that decode.
func (z size) runAtOnce(fleet ...enginemodel.Hardware) (requests int) {
	for _, h := range fleet {
		requests += max(min(h.Slots, h.KVTokens/(z.input+z.output), 1+z.output*h.BatchTokens/max(z.input-z.cached, 1)), 1)
	}
	return requests
}

// engineTime returns a request's part of its engine's passes, in seconds. running requests share their fixed cost.
func (z size) engineTime(h enginemodel.Hardware, running int) float64 {
	decode := h.Decode(1, z.input+z.output/2) - h.Pass + h.Pass/float64(max(running, 1))
	return h.Prefill(z.cached, z.input) + float64(z.output)*decode
}

// Batch is a fleet, a job that can fill it, and the chats beside the job.
type Batch struct {
	Name       string
	Fleet      []enginemodel.Hardware
	job, chats traffic
	unstreamed bool
}

// LoadBatch returns a batch that the named resource limits: slots, memory or prefill. The batch slow is that of
// kvbench queue. For the name drawn, the seed chooses the fleet and all sizes.
func LoadBatch(name string, seed uint64) (Batch, error) {
	h := enginemodel.Dense()
	engines := 4
	b := Batch{
		Name:       name,
		job:        traffic{prefixes: 1, shared: 300, turns: 1},
		chats:      traffic{prefixes: 4, shared: 1500, opening: 2000, growth: 800, output: 200, turns: 6, think: 15_000},
		unstreamed: true,
	}
	switch name {
	case "slots":
		h.Slots = 16
		b.job.opening = 2000
		b.job.output = 500
	case "memory":
		b.job.opening = 6000
		b.job.output = 800
		b.unstreamed = false
	case "prefill":
		h = enginemodel.Sparse()
		b.job.opening = 8000
		b.job.output = 50
	case "slow":
		h = enginemodel.Hardware{Pass: 0.25, Token: 0.25e-3, BatchTokens: 8192, Slots: 8, KVTokens: 400_000}
		engines = 2
		b.job.opening = 400
		b.job.output = 24
		b.chats = traffic{prefixes: 1, opening: 300, output: 6, turns: 1}
	case "drawn":
		d := dice{rand.New(rand.NewPCG(seed, 5))}
		fleet := d.fleet().Fleet
		h = fleet[0]
		engines = len(fleet)
		b.chats = d.chats()
		b.job.opening = d.between(500, 10_000)
		b.job.output = d.between(50, 1000)
		b.unstreamed = d.chance(0.5)
	default:
		return b, fmt.Errorf("unknown batch %q: expected slots, memory, prefill, slow or drawn", name)
	}
	b.Fleet = slices.Repeat([]enginemodel.Hardware{h}, engines)
	return b, nil
}

// sessions draws a number of sessions for a group.
func (t traffic) sessions(d dice, group, n int) (requests []request) {
	for range n {
		requests = append(requests, t.session(d, uint64(group)+1)...)
	}
	for i := range requests {
		requests[i].group = group
	}
	return requests
}

// profile describes what a kind of traffic asks of a fleet that it has to itself.
type profile struct {
	atOnce   int           // requests that the full fleet runs
	rate     float64       // sessions that it finishes in a second
	turnover time.Duration // of a request on a full engine
}

// profileOf takes a sample of a number of sessions.
func profileOf(sample []request, sessions int, fleet []enginemodel.Hardware) profile {
	z := meanSize(sample)
	p := profile{atOnce: z.runAtOnce(fleet...)}
	requests := 0.0
	for _, h := range fleet {
		requests += 1 / z.engineTime(h, z.runAtOnce(h))
	}
	p.rate = requests * float64(sessions) / float64(len(sample))
	p.turnover = seconds(float64(p.atOnce) / requests)
	return p
}

func (t traffic) profile(fleet []enginemodel.Hardware) profile {
	const sessions = 200
	return profileOf(t.sessions(dice{rand.New(rand.NewPCG(1, 6))}, 0, sessions), sessions, fleet)
}

// sessionsFor returns the length of a script that keeps a closed loop busy for a time.
func (p profile) sessionsFor(clients int, lasts time.Duration) int {
	return clients + int(spareSessions*p.rate*lasts.Seconds())
}
