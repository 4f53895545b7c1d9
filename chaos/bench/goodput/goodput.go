// Package goodput finds the highest load at which a routing policy keeps its latency targets. It
// simulates engines (package enginemodel) in virtual time, so its results are a model's, and
// depend only on the seeds.
//
// kvcluster runs as the real packages policy (replicas.go) and queue (queues.go), with a model of its conversation
// memory (conversations.go), and its rivals as their published formulas (formulas.go).
//
// A load holds if 90 % of the requests meet two targets. The first token may take 1 s longer than an idle engine's
// prefill of the whole prompt. The later tokens may take four times as long as on an idle engine, plus 0.5 s in all.
//
// # Workloads
//
// Sessions arrive as a Poisson process, and the first fifth of the requests only warms the caches.
// LoadWorkload defines the fixed workloads, each on 8 or 16 engines:
//
//   - conversation and synthetic replay the traces of Mooncake's FAST'25 release. not-streamed and
//     two-speeds vary conversation.
//   - coding replays coding_sessions.jsonl, which is reduced from the traces of callanjfox/kv-cache-tester.
//   - shared-prefix and documents have long generated prefixes.
//   - few-slots limits the batch size of all engines, and one-small especially that of one.
//   - hybrid sends 1 to 11 requests about each document, on engines that resume only at checkpoints.
//     The rivals see the full-attention prefixes. Checkpoints take no memory; without eviction, the
//     hits equal those of a recording of vLLM.
//   - silent-chat and silent-coding run conversation and coding with 400,000 tokens on each device,
//     and ten times as many in a host tier that publishes no events. A hit there saves the prefill
//     of 80 % of its tokens.
//   - pool-chat and pool-coding have the same devices, and a pool of 32,000,000 tokens in place of the
//     host tiers. All engines write to it, and kvcluster presumes that all load from it. Its score
//     is exact, and each engine has its own link to it. The rivals do not see that score, although Dynamo can.
//   - host-chat and host-coding are silent-chat and silent-coding with host tiers that publish events, and from which the
//     engines can pull (pulls.go). hot-documents has such engines too, and sends up to 60 requests about each of 8
//     long documents at a time. growing and shrinking are host-coding in the two minutes after the fleet has
//     doubled or halved. A pull waits only for its engine's earlier pulls, never for its source.
//     The rivals see only the devices.
//
// A missing trace is replaced by a generated one, with other results. A dense engine caches 400,000
// tokens. A sparse one caches 1,500,000 and is faster. These constants are estimates.
//
// DrawWorkload draws 3 to 8 engines and a mix of clients from a seed (draw.go), so that a rule is
// also tested on traffic that its author did not choose. It has 2,000 to 12,000 requests, so that
// new sessions still arrive during the later turns of earlier ones.
//
// # Situations
//
// RunSituations loads the fleet beyond its capacity, and measures what a queue at the router is for (situations.go).
// The rivals then also run with their published rules for holding requests (rivalqueue.go and agentledger.go).
//
// # What the model leaves out
//
// All policies get scores that are 50 ms old, and tokenize at no cost. The rivals always run as one
// router that sees all load. Session affinity sends a new session to the engine with the fewest
// requests, and never moves it. kvcluster is told nothing about the engines but, mostly, their adapter slots.
// It is flattered by timing without noise, and by a cost formula shaped like the engine model, which
// has no preemption. In the fixed workloads, every response states its cached tokens. Without that,
// evicted conversations stay on busy ranks.
package goodput

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"

	"golang.org/x/sync/errgroup"
)

const (
	// timelyShare of the requests must meet both targets.
	timelyShare = 0.9
	// The search brackets the goodput between two loads loadStep apart, and interpolates. It
	// covers maxSteps in each direction, a factor of about 2,500.
	loadStep, maxSteps = 1.05, 160
	// hopeless is the share of late requests at which a simulation of the search stops.
	hopeless = 0.25
	// lightLoad is a share of the previous version's goodput.
	lightLoad = 0.2
)

var errTooLight = errors.New("meets the targets even if all requests arrive at once")

// curveLoads are the chart's loads, as shares of the best goodput.
var curveLoads = []float64{0.2, 0.4, 0.6, 0.75, 0.9, 1, 1.1}

// Config describes a benchmark: each policy on each workload, at each scale, with each seed.
type Config struct {
	Workloads []Workload
	Policies  []Policy
	Replicas  []int
	Scales    []float64 // see enginemodel.Hardware.Slower
	Seeds     []uint64
	Targets   Targets
	Curves    bool // also measure latency against load, at the first scale and seed
	Parallel  int
	Log       *slog.Logger
}

// Case holds the results of one workload at one scale.
type Case struct {
	Workload  string   `json:"workload"`
	Generated bool     `json:"generated"`
	Scale     float64  `json:"scale"`
	Results   []Result `json:"results"`
}

// Result is the outcome of one policy with one number of replicas.
type Result struct {
	Policy   Policy    `json:"policy"`
	Replicas int       `json:"replicas"` // 0 for a formula, whose result holds for any number
	Goodputs []float64 `json:"goodputs"` // sessions a second, by seed
	// Light and Busy are means over the seeds, at lightLoad of the previous version's goodput and at
	// all of it. Only kvcluster's policies have them, at the first scale, if Previous is run.
	Light *Point  `json:"light,omitempty"`
	Busy  *Point  `json:"busy,omitempty"`
	Curve []Point `json:"curve,omitempty"`
}

// Point describes one load. The percentiles are of the time to first token, in seconds.
type Point struct {
	Load   float64 `json:"load"`
	Timely float64 `json:"timely"`
	Reuse  float64 `json:"reuse"`
	P50    float64 `json:"p50"`
	P90    float64 `json:"p90"`
	P99    float64 `json:"p99"`
}

func (r Result) goodput() float64 { return mean(r.Goodputs) }

// Run measures every case.
func Run(ctx context.Context, cfg Config) (Report, error) {
	cases := make([][]Case, len(cfg.Workloads))
	var running errgroup.Group
	running.SetLimit(cfg.Parallel)
	for i, w := range cfg.Workloads {
		running.Go(func() error {
			b := newBench(ctx, cfg, w)
			for n, scale := range cfg.Scales {
				cfg.Log.Info("simulating", "workload", w.Name, "scale", scale)
				b.scale = scale
				c, err := b.measure(n == 0)
				if err != nil {
					return err
				}
				cases[i] = append(cases[i], c)
			}
			return ctx.Err()
		})
	}
	err := running.Wait()
	return slices.Concat(cases...), err
}

// bench measures one workload at one scale.
type bench struct {
	Config
	ctx      context.Context
	workload Workload
	scripts  []*script // by seed
	scale    float64
}

func newBench(ctx context.Context, cfg Config, w Workload) *bench {
	b := &bench{Config: cfg, ctx: ctx, workload: w, scale: 1}
	for _, seed := range cfg.Seeds {
		b.scripts = append(b.scripts, w.script(seed))
	}
	return b
}

func (b *bench) measure(withLatency bool) (Case, error) {
	c := Case{Workload: b.workload.Name, Generated: b.workload.Generated, Scale: b.scale}
	for _, p := range b.Policies {
		replicas, step := []int{0}, 0
		if p.replicated() {
			replicas = b.Replicas
		}
		for _, n := range replicas {
			r := Result{Policy: p, Replicas: n, Goodputs: make([]float64, len(b.Seeds))}
			for seed := range b.Seeds {
				var err error
				r.Goodputs[seed], step, err = b.goodput(r, seed, step)
				if err != nil {
					return c, err
				}
			}
			c.Results = append(c.Results, r)
		}
	}
	if withLatency && b.ctx.Err() == nil {
		b.measureLatency(&c)
	}
	return c, nil
}

// goodput searches from a step on, and returns the step just below its result.
func (b *bench) goodput(r Result, seed, from int) (load float64, step int, err error) {
	load, step = search(b.workload.guess/b.scale, from, func(load float64) float64 {
		if b.ctx.Err() != nil {
			return 0
		}
		return b.simulate(r, seed, load, hopeless).timely
	})
	if step == maxSteps {
		err = fmt.Errorf("workload %s has no goodput: %s %w; give more requests or a smaller --fleet", b.workload.Name, r.Policy, errTooLight)
	}
	return load, step, err
}

func (b *bench) measureLatency(c *Case) {
	best := 0.0
	for _, r := range c.Results {
		best = max(best, r.goodput())
	}
	for i := range c.Results {
		r := &c.Results[i]
		if previous := c.find(Previous, r.Replicas); r.Policy.replicated() && previous != nil && previous.goodput() > 0 {
			r.Light, r.Busy = new(b.point(*r, len(b.Seeds), lightLoad*previous.goodput())), new(b.point(*r, len(b.Seeds), previous.goodput()))
		}
		if b.Curves && best > 0 && (r.Replicas == 0 || r.Replicas == b.Replicas[0]) {
			for _, share := range curveLoads {
				r.Curve = append(r.Curve, b.point(*r, 1, share*best))
			}
		}
	}
}

// point returns the means over the first seeds.
func (b *bench) point(r Result, seeds int, load float64) Point {
	p, n := Point{Load: load}, float64(seeds)
	for seed := 0; seed < seeds && b.ctx.Err() == nil; seed++ {
		o := b.simulate(r, seed, load, 1)
		p.Timely, p.Reuse = p.Timely+o.timely/n, p.Reuse+float64(o.cached)/float64(o.prompt)/n
		p.P50, p.P90, p.P99 = p.P50+o.firstToken(50)/n, p.P90+o.firstToken(90)/n, p.P99+o.firstToken(99)/n
	}
	return p
}

func (b *bench) simulate(r Result, seed int, load, giveUp float64) outcome {
	s := b.newSimulation(seed)
	s.setRouter(r.Policy, r.Replicas, b.Seeds[seed])
	return s.run(load, giveUp)
}

// newSimulation returns a simulation without a router.
func (b *bench) newSimulation(seed int) *simulation {
	s := &simulation{script: b.scripts[seed], targets: b.Targets, streamed: share(b.workload.Streamed), hybrid: b.workload.Hybrid}
	s.hidesHits = b.workload.HidesHits
	s.hidesSlots = b.workload.HidesSlots
	s.pulls = b.workload.Pulls
	s.resize = b.workload.Resize
	s.failovers = b.workload.Failovers
	s.hostTokens = int(float64(b.workload.HostTokens) / b.scale)
	if tokens := b.workload.PoolTokens; tokens > 0 {
		s.pool = new(newCache(s.segments, int(float64(tokens)/b.scale), s.hybrid))
	}
	for _, h := range b.workload.Fleet {
		s.fleet = append(s.fleet, h.Slower(b.scale))
	}
	return s
}

func (s *simulation) setRouter(p Policy, replicas int, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 2))
	switch p {
	case Kvcluster, Exact, NoPool, NoPulls:
		q := newQueuedReplicas(s, newReplicas(s, replicas, p, random))
		s.router = q
		s.queue = q
	case NoQueue, Previous:
		s.router = newReplicas(s, replicas, p, random)
	case SMGQueue, LLMDQueue, DynamoQueue:
		q := newRivalQueue(s, newFormula(s, p, random))
		s.router = q.formula
		s.queue = q
	case LLMDAgents, DynamoAgents:
		l := newAgentLedger(s, p)
		s.router = l
		s.queue = l
	default:
		s.router = newFormula(s, p, random)
	}
}

// search returns the load at which timely falls below timelyShare, and the step just below it. Step
// k is the load base × loadStep^k. It begins at step from, and returns 0 if no load is low enough.
func search(base float64, from int, timely func(load float64) float64) (goodput float64, step int) {
	load := func(step float64) float64 { return base * math.Pow(loadStep, step) }
	low, high := -maxSteps-1, maxSteps+1 // the highest step that passed, and the lowest that failed
	var atLow, atHigh float64
	for step, tries := from, 0; high-low > 1; tries++ {
		if share := timely(load(float64(step))); share >= timelyShare {
			low, atLow = step, share
		} else {
			high, atHigh = step, share
		}
		switch stride := 1 << max(tries-1, 0); {
		case high > maxSteps:
			step = min(low+stride, maxSteps)
		case low < -maxSteps:
			step = max(high-stride, -maxSteps)
		default:
			step = low + (high-low)/2
		}
	}
	switch {
	case low < -maxSteps:
		return 0, high
	case high > maxSteps:
		return load(maxSteps), low
	}
	return load(float64(low) + (atLow-timelyShare)/(atLow-atHigh)), low
}
