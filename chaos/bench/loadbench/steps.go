package loadbench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const probeRate = 10

type run struct {
	*bench.Scenario
	*Result
	log     io.Writer
	cluster *driver.Cluster
	traffic *driver.Traffic
	client  driver.Client

	interrupted func() bool
}

// Measure plays the load, and logs each step. It also returns the result so far with an error, which includes that
// the given load did not hold. The workers are then unregistered, unless the error is driver.ErrWorkersLeft.
func Measure(ctx context.Context, cfg Config, log io.Writer) (*Result, error) {
	result := &Result{Name: namePrefix + strings.ToLower(rand.Text()[:8]), Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Config: cfg}
	err := bench.Run(ctx, func(s *bench.Scenario) {
		r := &run{Scenario: s, Result: result, log: log}
		r.interrupted = func() bool { return ctx.Err() != nil }
		r.Stage("connecting to the nodes")
		r.cluster = driver.Connect(s, cfg.Servers, cfg.Options)
		r.Nodes, r.Version = r.cluster.Names(), r.cluster.Pick(0).Status().Version
		r.admit()
		r.traffic = r.openFleet().Play(io.Discard)
		r.client = r.newClient()
		defer func() { r.timeline = r.traffic.Timeline }()

		r.rest()
		r.search(r.play)
		r.traffic.SetLoad(driver.Load{})
		r.countNeighbors()
		if r.Held == nil || r.Held.Factor < 1 {
			bench.Check(errors.New("the result is below the given load"))
		}
	})
	if errors.Is(err, client.ErrExhausted) {
		result.Limit = &Limit{Kind: limitMemory, Text: "the nodes have no memory for that many workers"}
	}
	return result, err
}

func (r *run) setLoad(load Load, ask driver.Client) {
	r.traffic.SetLoad(driver.Load{Prompts: load.Requests, Demand: load.Queries, Client: ask, Probes: probeRate, Bound: driver.StaleBound})
}

// play ends a step as soon as more queries have failed than the whole of it allows.
func (r *run) play(factor float64, seconds int) *Step {
	if len(r.Steps) > 0 && r.Steps[len(r.Steps)-1].Limit != nil {
		r.rest()
	}
	r.refuseOthers(r.countNeighbors())
	step := &Step{Factor: factor, Load: r.Config.loadAt(factor)}
	var latencies driver.QueryLog
	r.setLoad(step.Load, func(ctx context.Context, tokens []uint32, worker api.ID) (driver.Reply, error) {
		began := time.Now()
		defer func() { latencies.Add(time.Since(began), true) }()
		return r.client(ctx, tokens, worker)
	})
	r.traffic.Run(1) // the rates change in this second

	began, threads := time.Now(), threadTimes()
	allowed := 0.01 * step.Queries * float64(seconds)
	phase, _ := r.traffic.Until(seconds, func(phase driver.Timeline) bool {
		r.Stage("%s", playingStage(step.Load, phase.Seconds(), seconds))
		for _, n := range phase.Last().Nodes {
			r.checkMemory(n.Name, n.Load, r.blocks)
		}
		d := phase.Demand()
		return float64(d.Total()-d.Complete) > allowed
	})
	outcomes := latencies.Since(began)
	step.P50Ms, step.P99Ms = outcomes.LatencyMs(50), outcomes.LatencyMs(99)
	step.describe(phase, r.Config.batchesPerRequest())

	generator := r.generatorLimit(step, phase, busiestThread(threads, threadTimes())/phase.Seconds())
	switch served := phase.Served(step.Queries); {
	case generator != nil && (generator.behind || !served):
		step.Limit = generator
	case !served:
		r.setLoad(Load{Queries: MinQueries}, r.client) // so that a node can report its status
		step.Limit = r.clusterLimit(phase)
	case !r.eventsArrive():
		step.Limit = cmp.Or(generator, &Limit{Kind: limitEvents, Text: fmt.Sprintf("new blocks did not show in the scores within %v", driver.StaleBound)})
	}
	r.checkScores(generator)
	fmt.Fprintln(r.log, step)
	return step
}

func playingStage(load Load, played float64, seconds int) string {
	return fmt.Sprintf("playing %v: %d of %d s", load, min(int(played), seconds), seconds) // a stall lengthens a sample
}

// eventsArrive reports whether the nodes have kept up with every worker. The scores cannot show that while a cache
// turns over within the stale bound, because every prompt may then be cached or not.
func (r *run) eventsArrive() bool {
	var marker client.Query
	r.traffic.WithFleet(func(f *pacedfleet.Fleet) { marker = f.Query(f.Mark(0, f.Workers)) })
	return r.Poll(driver.StaleBound, func() error { return r.cluster.CheckHolders(mathrand.Int(), marker, r.Config.Workers) }) == nil
}

func (r *run) blocks() (held int) {
	r.traffic.WithFleet(func(f *pacedfleet.Fleet) { held = f.Held() })
	return held
}

// checkScores ends the run at a wrong score without a mark.
func (r *run) checkScores(generator *Limit) {
	all := r.traffic.Timeline
	r.Checked, r.Wrong = all.Scores().Exact+all.Demand().Complete, all.Scores().WrongUnmarked
	first := slices.IndexFunc(all, func(s driver.Sample) bool { return s.WrongUnmarked > 0 })
	if first < 0 {
		return
	}
	r.Held = nil
	doubt := ""
	if generator != nil {
		doubt = "; events may have waited in the generator: " + generator.Text
	}
	bench.Check(fmt.Errorf("%w: a score was not true within the last %v: %s%s%s", bench.ErrWrongAnswers, driver.StaleBound, all[first].Example, doubt, all[first].Traces))
}

// rest waits without events until responses are complete, and no replica moves.
func (r *run) rest() {
	const seconds = 2
	r.Stage("waiting for the cluster to come to rest")
	r.setLoad(Load{Queries: MinQueries}, r.client)
	r.traffic.RunToRest(int(driver.DrainTimeout.Seconds()), func(phase driver.Timeline) bool {
		r.checkScores(nil)
		return len(phase) >= seconds && phase.Tail(seconds).Served(MinQueries)
	})
}
