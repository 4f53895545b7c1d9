package realtimebench

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// probeRate is in markers per second. Each takes about ten polls, which must stay below the queries' cost.
	// It is prime, so that markers meet all phases of the links' delays.
	probeRate = 23
	// probePause separates the polls for one marker.
	probePause = time.Millisecond
	// maxInFlight bounds the connections to an index that is behind. Further queries count as failed.
	maxInFlight = 256
	// maxImbalance is the most blocks of one node, over the mean, at which a cluster counts as settled.
	maxImbalance   = 1.2
	maxWindowTries = 5
	// lagWindow limits the window with markers, whose polls would count as CPU in the others.
	lagWindow = 8 * time.Second
)

// Run is one run of one arm.
type Run struct {
	*compare.Paced
	Figures report.Figures

	batchRate, queryRate float64
	window               time.Duration
	operationRate        float64        // in the ingest window
	router               *client.Client // sends the queries, for all workers; nil = the nodes take them in turn, with top_k
	hashes               []uint64       // of prepareQuery
}

// NewRun returns a run with the given requests and queries per second.
func NewRun(a *compare.Paced, requests, queries float64, window time.Duration) *Run {
	a.Cluster.Stage("measure")
	return &Run{Paced: a, Figures: report.Figures{}, batchRate: requests * float64(a.Batches), queryRate: queries, window: window}
}

// queryAsRouter sends the queries through the routers' client, with their time limit.
func (r *Run) queryAsRouter() { r.router = r.Cluster.RouterClient(driver.RouterTimeout) }

// load is what play sends.
type load struct {
	length          time.Duration
	events, queries float64 // times the run's rates
	catchUp         bool    // the measurement lasts until the index shows all events, so that falling behind saves no CPU
	tasks           []pacedfleet.Task
}

// played is what play has measured. Cores and rates are over the load's length, however long it took.
type played struct {
	driver.Usage
	cores, generator, operations float64
	late                         []time.Duration // of each batch
	overrun, backlog             time.Duration   // of the fleet, and then of the index
	sent                         int
	queries                      driver.Outcomes
}

// play is an open loop of batches, and of queries for the prompts being served.
func (r *Run) play(l load) (p played) {
	var queries errgroup.Group
	var answers driver.QueryLog
	queries.SetLimit(maxInFlight)
	random := rand.New(rand.NewPCG(5, 6))
	p.late = make([]time.Duration, 0, int(l.events*r.batchRate*l.length.Seconds())+1)
	batches := pacedfleet.Task{PerSecond: l.events * r.batchRate, Do: func(_ int, late time.Duration) {
		p.operations += float64(r.Step()) / l.length.Seconds()
		p.late = append(p.late, late)
	}}
	asking := pacedfleet.Task{PerSecond: l.queries * r.queryRate, Do: func(n int, _ time.Duration) {
		p.sent++
		query, began := r.prepareQuery(n, random.IntN(r.Workers)), time.Now()
		queries.TryGo(func() error {
			complete := query()
			answers.Add(time.Since(began), complete)
			return nil
		})
	}}
	own, began := meter.ProcessCPU(), time.Now()
	p.Usage = r.Cluster.Measure(func() {
		defer queries.Wait()
		bench.Check(pacedfleet.Play(r.Cluster, l.length, append(l.tasks, batches, asking)...))
		ended := time.Now()
		if l.catchUp {
			r.MarkGroup(0, driver.Group)() // enough workers to reach every ingest node
		}
		p.overrun, p.backlog = ended.Sub(began)-l.length, time.Since(ended)
	})
	p.cores = p.CPU / l.length.Seconds()
	p.generator = (meter.ProcessCPU() - own).Seconds() / l.length.Seconds()
	p.queries = answers.Since(began)
	return p
}

// prepareQuery returns a function that asks for a worker's newest prompt as a router does. That reports whether it got
// complete scores.
func (r *Run) prepareQuery(turn, worker int) func() bool {
	c := r.Cluster
	if c.Server != nil {
		r.hashes = r.AppendNewestHashes(r.hashes[:0], worker)
		body := mockdynamo.Query(r.Model, r.hashes)
		return func() bool {
			response, err := c.Server.Call(c, body)
			return err == nil && len(response) > 4*r.Workers // every worker has a score; decoding them would slow the fleet
		}
	}
	q := r.Query(r.Newest(worker).Tokens)
	if r.router != nil {
		return func() bool {
			scores, err := r.router.QueryRanks(c, q)
			return err == nil && !scores.Partial && !scores.Stale
		}
	}
	q.TopK = workload.TopK
	return func() bool {
		scores, err := c.Pick(turn).HTTP.Query(c, q)
		return err == nil && scores.Complete()
	}
}

func (r *Run) setQueryFigures(p played) {
	r.Figures["failed"] = 100 * float64(p.sent-p.queries.Complete()) / float64(p.sent)
	r.Figures["roundtrip"] = p.queries.MeanLatencyMs()
	r.Figures["query50"] = p.queries.LatencyMs(50)
	r.Figures["query99"] = p.queries.LatencyMs(99)
}

// Measure plays a window of events alone, one with queries, and one with markers too.
func (r *Run) Measure(balance bool) {
	r.whileSettled(balance, func() {
		f, events := r.Figures, r.play(load{length: r.window, events: 1, catchUp: true})
		r.operationRate = events.operations
		f["cores"] = events.cores
		f["busiest"] = slices.Max(events.Each) / r.window.Seconds()
		f["operation"] = 1e9 * events.cores / events.operations
		f["generator"] = events.generator
		f["late99"] = meter.PercentileMs(events.late, 99)
		f["backlog"] = milliseconds(events.backlog)
		f["block"] = (r.Cluster.Memory("RssAnon") - r.EmptyRSS) / float64(r.Held())

		mixed := r.play(load{length: r.window, events: 1, queries: 1})
		f["mixed"] = mixed.Cores()
		f["rss"] = r.Cluster.Memory("VmRSS") / (1 << 20)
		f["query"] = 1e3 * (mixed.Cores() - events.cores) / r.queryRate
		r.setQueryFigures(mixed)
		if r.Arm != compare.ArmFloor {
			r.lag()
		}
	})
}

// whileSettled warms up and measures. It repeats both if the shard map changes meanwhile.
func (r *Run) whileSettled(balance bool, measure func()) {
	for range maxWindowTries {
		before := r.warmUp(balance)
		measure()
		if len(r.Cluster.Nodes()) == 1 || r.Cluster.MapIndex() == before {
			return
		}
	}
	bench.Check(fmt.Errorf("%w: the shard map changed during each of %d measurements", bench.ErrCluster, maxWindowTries))
}

// warmUp plays until no partition moves and, with balance, all nodes hold about as much. It returns the map index.
func (r *Run) warmUp(balance bool) (index uint64) {
	c, short := r.Cluster, load{length: min(r.window/5, time.Second), events: 1}
	if len(c.Nodes()) > 1 {
		c.AwaitFor(driver.DrainTimeout, "an even cluster", func() error {
			r.play(short)
			if balance {
				return c.Even(maxImbalance)
			}
			return c.Balanced()
		})
		index = c.MapIndex()
	}
	r.play(short) // the requests above have paused the fleet
	return index
}

// lag adds markers to the events and queries, and polls for them.
func (r *Run) lag() {
	var lags driver.QueryLog
	var waits []func()
	probed := make([]atomic.Bool, r.Workers) // a worker's next marker would evict the one being polled for
	random := rand.New(rand.NewPCG(7, 8))
	probes := pacedfleet.Task{PerSecond: probeRate, Do: func(n int, _ time.Duration) {
		worker := random.IntN(r.Workers)
		if probed[worker].Swap(true) {
			return
		}
		published := time.Now()
		marker := r.Query(r.Mark(worker, worker+1))
		waits = append(waits, r.Cluster.Go(func() {
			lags.Add(r.Cluster.Lag(n, marker, published, probePause), true)
			probed[worker].Store(false)
		}))
	}}
	r.play(load{length: min(r.window, lagWindow), events: 1, queries: 1, tasks: []pacedfleet.Task{probes}})
	for _, wait := range waits {
		wait()
	}
	all := lags.Since(time.Time{})
	r.Figures["lag50"], r.Figures["lag99"] = all.LatencyMs(50), all.LatencyMs(99)
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1e3 }
