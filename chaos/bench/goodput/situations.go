package goodput

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

// Situation is a way to load a fleet beyond its capacity.
type Situation string

// The situations.
const (
	// BesideBatch adds a batch to chats. It keeps 1, 3 or 10 times as many requests in flight as the fleet runs at once.
	BesideBatch Situation = "batch"
	// Tenants has three tenants, each of which could fill the fleet. The least weight has the most demand.
	Tenants Situation = "tenants"
	// Kill ends half of the engines under a batch that keeps twice as many requests in flight as they run.
	Kill Situation = "kill"
	// Deadlines plays a workload at twice its goodput. Each request states its target for the first token, and in a
	// second run also that for the pace.
	Deadlines Situation = "deadlines"
	// Agents has a fixed number of coding agents, whose contexts are twice as large as the caches.
	Agents Situation = "agents"
)

// The measures that have targets.
var (
	ChatDelay  = Measure{Name: "chat's median first token over idle", AtMost: 3}
	Throughput = Measure{Name: "throughput over no queue", AtLeast: minHoldingRatio}
	ShareError = Measure{Name: "largest relative error of a share", AtMost: 0.15}
	Completed  = Measure{Name: "completed share of the requests without output", AtLeast: 0.99}

	timelyRate      = Measure{Name: "timely requests over the goodput", AtLeast: 0.75}
	outputGain      = Measure{Name: "output over no queue", AtLeast: 1.3}
	outputOverRival = Measure{Name: "output over the best rival", AtLeast: 1}
)

// clientTimeout is that of OpenAI's clients.
const clientTimeout = 10 * time.Minute

// SituationConfig describes a run of situations. Of Config, Deadlines plays the Workloads, and none uses Scales or Curves.
type SituationConfig struct {
	Config
	Situations []Situation
	Batches    []string               // see LoadBatch
	Traces     string                 // the directory of coding_sessions.jsonl
	Fleet      []enginemodel.Hardware // replaces the engines of the batches and the agents; may be nil
}

// RunSituations measures each situation with each policy, seed and number of replicas.
func RunSituations(ctx context.Context, cfg SituationConfig) (Figures, error) {
	trials := cfg.trials(ctx)
	var running errgroup.Group
	running.SetLimit(cfg.Parallel)
	for _, t := range trials {
		running.Go(func() error {
			cfg.Log.Info("simulating", "situation", t.situation, "workload", t.name)
			for _, t.seed = range cfg.Seeds {
				if err := cmp.Or(ctx.Err(), t.play(t)); err != nil {
					return err
				}
			}
			return ctx.Err()
		})
	}
	if err := running.Wait(); err != nil {
		return nil, err
	}
	var figures Figures
	for _, t := range trials {
		figures = append(figures, t.figures...)
	}
	return figures, nil
}

// trial measures one situation on one workload, seed by seed.
type trial struct {
	SituationConfig
	ctx       context.Context
	situation Situation
	name      string
	play      func(*trial) error
	seed      uint64
	figures   Figures
}

func (cfg SituationConfig) trials(ctx context.Context) (trials []*trial) {
	for _, situation := range cfg.Situations {
		add := func(name string, play func(*trial) error) {
			trials = append(trials, &trial{SituationConfig: cfg, ctx: ctx, situation: situation, name: name, play: play})
		}
		switch {
		case situation == Deadlines:
			for _, w := range cfg.Workloads {
				add(Case{Workload: w.Name, Generated: w.Generated}.name(), func(t *trial) error { return t.deadlines(w) })
			}
		case situation == Agents && cfg.Fleet != nil:
			add("coding", func(t *trial) error { return t.agents(cfg.Fleet) })
		case situation == Agents:
			add("4 sparse", func(t *trial) error { return t.agents(slices.Repeat([]enginemodel.Hardware{enginemodel.Sparse()}, 4)) })
			add("4 dense", func(t *trial) error { return t.agents(slices.Repeat([]enginemodel.Hardware{enginemodel.Dense()}, 4)) })
		default:
			for _, name := range cfg.Batches {
				add(name, (*trial).withBatch)
			}
		}
	}
	return trials
}

func (t *trial) withBatch() error {
	b, err := LoadBatch(t.name, t.seed)
	if err != nil {
		return err
	}
	if t.Fleet != nil {
		b.Fleet = t.Fleet
	}
	switch t.situation {
	case BesideBatch:
		return t.besideBatch(b)
	case Tenants:
		return t.tenants(b)
	case Kill:
		return t.kill(b)
	}
	return fmt.Errorf("unknown situation %q", t.situation)
}

// arms returns each policy that the situation can run, with each number of replicas.
func (t *trial) arms() (arms []Arm) {
	for _, p := range t.Policies {
		switch {
		case p.replicated():
			for _, n := range t.Replicas {
				arms = append(arms, Arm{p, n})
			}
		case t.situation == Kill: // the formulas do not say what happens to a dead engine's requests
		case t.situation != Agents && (p == LLMDAgents || p == DynamoAgents):
		default:
			arms = append(arms, Arm{Policy: p})
		}
	}
	return arms
}

// control returns the arm without a queue that an arm is compared with.
func (a Arm) control() Arm { return Arm{NoQueue, max(a.Replicas, 1)} }

// record adds a value of the current seed.
func (t *trial) record(a Arm, variant string, m Measure, value float64) {
	m.Variant = variant
	t.figures = t.figures.With(Figure{t.situation, t.name, m, []Sample{{a, []float64{value}}}})
}

// bench draws a workload with the trial's seed.
func (t *trial) bench(w Workload) *bench {
	cfg := t.Config
	cfg.Seeds = []uint64{t.seed}
	return newBench(t.ctx, cfg, w)
}

// start begins a simulation with closed loops.
func (b *bench) start(a Arm, load float64, groups ...group) *simulation {
	s := b.newSimulation(0)
	s.groups = groups
	s.setRouter(a.Policy, a.Replicas, b.Seeds[0])
	s.begin(load)
	return s
}

// checkLoops returns an error if a closed loop ran out of sessions, which would have lowered the load.
func (s *simulation) checkLoops() error {
	for group, taken := range s.taken {
		if taken > len(s.loops[group]) {
			return fmt.Errorf("the script has too few sessions for this fleet: %d", len(s.loops[group]))
		}
	}
	return nil
}

// sum adds a value over the requests that were answered from a time on.
func (s *simulation) sum(from time.Duration, value func(id int) float64) (sum float64) {
	for id := range s.flights {
		if f := &s.flights[id]; f.stage == answered && f.ended >= from {
			sum += value(id)
		}
	}
	return sum
}

// waits returns the times to first token of a group's requests that arrived in a period. A request that has none
// counts with its wait until the end.
func (s *simulation) waits(group int, from, end time.Duration) (o outcome) {
	for id := range s.flights {
		if f := &s.flights[id]; f.stage != unsent && s.requests[id].group == group && f.arrival >= from {
			o.firstTokens = append(o.firstTokens, cmp.Or(f.firstToken, end)-f.arrival)
		}
	}
	slices.Sort(o.firstTokens)
	return o
}

func (t *trial) besideBatch(b Batch) error {
	multiples := []int{1, 3, 10}
	job := b.job.profile(b.Fleet)
	end := batchBegins + batchTurnovers*job.turnover
	load := chatShare * b.chats.profile(b.Fleet).rate
	bench := t.bench(Workload{Fleet: b.Fleet, Streamed: 1, draw: func(random *rand.Rand) []request {
		chats := b.chats.sessions(dice{random}, 0, minRequests+int(spareSessions*load*end.Seconds()))
		return append(chats, b.job.sessions(dice{random}, 1, job.sessionsFor(slices.Max(multiples)*job.atOnce, end))...)
	}})
	type result struct {
		chats outcome
		work  float64 // seconds that the answered requests take on full engines
	}
	var err error
	play := func(a Arm, batch group) result {
		s := bench.start(a, load, group{}, batch)
		s.runUntil(end)
		err = cmp.Or(err, s.checkLoops())
		work := s.sum(batchBegins, func(id int) float64 { return reuse(s.requests, id).engineTime(b.Fleet[0], job.atOnce/len(b.Fleet)) })
		return result{s.waits(0, batchBegins, end), work}
	}
	controls := map[[2]int]result{} // by replicas and clients
	playControl := func(a Arm, batch group) result {
		key := [2]int{a.control().Replicas, batch.clients}
		if _, played := controls[key]; !played {
			controls[key] = play(a.control(), batch)
		}
		return controls[key]
	}
	for _, a := range t.arms() {
		idle := playControl(a, group{}).chats
		if len(idle.firstTokens) == 0 {
			return fmt.Errorf("batch %s ends before a chat arrives; give a larger --fleet", b.Name)
		}
		for _, multiple := range multiples {
			batch := group{clients: multiple * job.atOnce, begins: batchBegins, ramp: batchRamp, unstreamed: b.unstreamed}
			control := playControl(a, batch)
			for _, sender := range []string{"another key", "flex"} {
				batch.flex = sender == "flex"
				batch.tenant = 1
				if batch.flex {
					batch.tenant = 0
				}
				got := control
				if a != a.control() {
					got = play(a, batch)
				}
				variant := fmt.Sprintf("%d times, %s", multiple, sender)
				t.record(a, variant, ChatDelay, got.chats.firstToken(50)/idle.firstToken(50))
				t.record(a, variant, Measure{Name: "chat's p90 first token over idle"}, got.chats.firstToken(90)/idle.firstToken(90))
				t.record(a, variant, Throughput, got.work/control.work)
			}
		}
	}
	return err
}

func (t *trial) tenants(b Batch) error {
	longPrompts, longOutputs := b.job, b.job
	longPrompts.opening *= 2
	longPrompts.output /= 2
	longOutputs.opening /= 2
	longOutputs.output *= 2
	kinds := []traffic{longPrompts, b.job, longOutputs}
	demands := []int{4, 2, 1}
	end := batchTurnovers * 2 * b.job.profile(b.Fleet).turnover
	groups := []group{{}}
	for i, kind := range kinds {
		clients := demands[i] * kind.profile(b.Fleet).atOnce
		groups = append(groups, group{clients: clients, ramp: batchRamp, tenant: i + 1, unstreamed: b.unstreamed})
	}
	bench := t.bench(Workload{Fleet: b.Fleet, Streamed: 1, draw: func(random *rand.Rand) (requests []request) {
		for i, kind := range kinds {
			requests = append(requests, kind.sessions(dice{random}, i+1, kind.profile(b.Fleet).sessionsFor(groups[i+1].clients, end))...)
		}
		return requests
	}})
	for _, weights := range [][3]float64{{1, 1, 1}, {1, 2, 4}} {
		for i, weight := range weights {
			groups[i+1].weight = weight
		}
		for _, a := range t.arms() {
			s := bench.start(a, 1, groups...)
			s.runUntil(end)
			if err := s.checkLoops(); err != nil {
				return err
			}
			variant := fmt.Sprintf("weights %g, %g and %g", weights[0], weights[1], weights[2])
			t.record(a, variant, ShareError, s.shareError(end/warmupDivisor))
		}
	}
	return nil
}

// shareError returns by how much a group's engine time from a time on differs at most from its weight's share, relatively.
func (s *simulation) shareError(from time.Duration) (largest float64) {
	used := make([]float64, len(s.groups))
	total := s.sum(from, func(id int) float64 {
		f, r := &s.flights[id], &s.requests[id]
		seconds := size{r.input, r.output, f.cached}.engineTime(s.fleet[f.engine], f.running)
		used[r.group] += seconds
		return seconds
	})
	weights := 0.0
	for _, g := range s.groups[1:] {
		weights += g.weight
	}
	for i, g := range s.groups[1:] {
		largest = max(largest, math.Abs(used[i+1]/total*weights/g.weight-1))
	}
	return largest
}

func (t *trial) kill(b Batch) error {
	if len(b.Fleet) < 2 {
		return fmt.Errorf("the situation %s needs at least two engines in --fleet", Kill)
	}
	job := b.job.profile(b.Fleet)
	batch := group{clients: 2 * job.atOnce, ramp: batchRamp, unstreamed: b.unstreamed}
	at := batchTurnovers / 2 * job.turnover
	bench := t.bench(Workload{Fleet: b.Fleet, Streamed: 1, draw: func(random *rand.Rand) []request {
		return b.job.sessions(dice{random}, 1, job.sessionsFor(batch.clients, at+clientTimeout))
	}})
	for _, a := range t.arms() {
		s := bench.start(a, 1, group{}, batch)
		s.runUntil(at)
		var silent []int
		for id := range s.flights {
			if stage := s.flights[id].stage; stage == held || stage == sent && !s.hasOutput(id) {
				silent = append(silent, id)
			}
		}
		s.killHalf(at)
		s.runUntil(at + clientTimeout)
		completed := 0
		for _, id := range silent {
			if s.flights[id].stage == answered {
				completed++
			}
		}
		t.record(a, "", Completed, float64(completed)/float64(len(silent)))
	}
	return nil
}

func (t *trial) deadlines(w Workload) error {
	const overload = 2
	bench := t.bench(w)
	goodput, _, err := bench.goodput(Result{Policy: NoQueue, Replicas: 1}, 0, 0)
	if err != nil {
		return err
	}
	if goodput == 0 {
		return fmt.Errorf("workload %s meets the targets at no load; raise --first-token or --pace", w.Name)
	}
	for _, a := range t.arms() {
		for _, stated := range []statedTargets{firstTokenStated, paceStated} {
			s := bench.newSimulation(0)
			s.stated = stated
			s.setRouter(a.Policy, a.Replicas, t.seed)
			t.record(a, string(stated), timelyRate, overload*s.run(overload*goodput, 1).timely)
		}
	}
	return nil
}
