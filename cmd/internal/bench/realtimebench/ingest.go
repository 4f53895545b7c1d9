package realtimebench

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/meter"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

const (
	// probeRate is in markers per second. Each takes about ten polls, which must stay below the queries' cost.
	// It is prime, so that markers meet all phases of the links' delays.
	probeRate = 23
	// probePause separates the polls for one marker. It grows with the lag, so that polls cannot overload an index that is behind.
	probePause = time.Millisecond
	// maxInFlight bounds the connections to an index that is behind. Further queries count as failed.
	maxInFlight = 256
	// maxImbalance is the most blocks of one node, over the mean, at which a cluster counts as settled.
	maxImbalance   = 1.2
	maxWindowTries = 5

	// Dynamo has no top_k, so each of its responses lists every worker. At the fleet's query
	// rate, that alone would take more than a core.
	dynamoQueryRate = 20
	// dynamoFiles is the descriptors that Dynamo needs for a worker without a replay endpoint.
	dynamoFiles, spareFiles = 11, 1000
	// lagWindow limits the window with markers, whose polls would count as CPU in the others.
	lagWindow = 8 * time.Second
)

func ingestFigures(must, aim, noise float64) []figure {
	return []figure{
		{key: "cores", title: "cores, ingest", unit: "cores", must: must, aim: aim},
		{key: "operation", title: "CPU per block operation", unit: "ns", noRatio: true},
		{key: "backlog", title: "time to catch up after ingest", unit: "ms", must: 250, noRatio: true},
		{key: "mixed", title: "cores with queries", unit: "cores"},
		{key: "rss", title: "RSS", unit: "MiB"},
		{key: "block", title: "RSS per held block", unit: "B", must: noise},
		{key: "lag50", title: "publish to visible p50", unit: "ms"},
		{key: "lag99", title: "publish to visible p99", unit: "ms", must: noise},
		{key: "query50", title: "query p50", unit: "ms"},
		{key: "query99", title: "query p99", unit: "ms"},
		{key: "failed", title: "failed or marked queries", unit: "%", noRatio: true},
		{key: "generator", title: "generator's CPU, ingest", unit: "cores", noRatio: true},
		{key: "late99", title: "generator's lateness p99, ingest", unit: "ms", noRatio: true},
	}
}

// pacedIngest gives every request of the fleet one query by default.
func pacedIngest(nodes, pageSize int) func(context.Context, *compare.Bench) (compare.Repetition, error) {
	return func(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
		fleet := withPageSize(b.Fleet(), pageSize)
		return pacedRepetition(b, nodes, fleet, b.RequestRate(fleet), cmp.Or(b.Queries, b.RequestRate(fleet))), nil
	}
}

// withPageSize keeps the fleet's number of blocks. Smaller pages multiply those of a worker, so there are fewer workers.
func withPageSize(fleet pacedfleet.Config, pageSize int) pacedfleet.Config {
	if split := pacedfleet.BlockSize / pageSize; split > 1 {
		fleet.Workers, fleet.PromptBlocks, fleet.Capacity = max(2, fleet.Workers/split), fleet.PromptBlocks*split, fleet.Capacity*split
	}
	fleet.PageSize = pageSize
	return fleet
}

// prepareBesideDynamo plays as many workers as Dynamo has descriptors for.
func prepareBesideDynamo(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return nil, err
	}
	fleet := b.Fleet()
	if b.Workers == 0 {
		fleet.Workers = min(fleet.Workers, max(1, (int(min(files.Max, 1<<20))-spareFiles)/dynamoFiles))
	}
	return pacedRepetition(b, 1, fleet, b.RequestRate(fleet), cmp.Or(b.Queries, dynamoQueryRate)), nil
}

// pacedRepetition measures each arm with fresh processes and a fresh fleet.
func pacedRepetition(b *compare.Bench, nodes int, fleet pacedfleet.Config, requestRate, queryRate float64) compare.Repetition {
	return eachArm(func(ctx context.Context, arm string) (map[string]float64, error) {
		a, err := b.StartPaced(ctx, arm, nodes, fleet)
		if err != nil {
			return nil, err
		}
		defer a.Close()
		r := IngestRun{PacedArm: a, BatchRate: requestRate * pacedfleet.RequestBatches, QueryRate: queryRate, Window: b.WindowLength(), Figures: map[string]float64{}}
		b.Stage(arm + ": measure")
		if err := r.Measure(ctx, !b.Quick); err != nil {
			return nil, err
		}
		b.Inputs = fmt.Sprintf("%d workers, %.1f M blocks; per second %.0f batches, %.2f M block operations and %.0f queries; windows of %v; %d prompts checked",
			fleet.Workers, float64(a.Fleet.Held())/1e6, r.BatchRate, r.operationRate/1e6, queryRate, r.Window, compare.PacedSamples)
		b.Stage(arm + ": verify")
		return r.Figures, a.Verify(ctx)
	})
}

// IngestRun is one run of one arm. The caller supplies an empty Figures map for the results.
type IngestRun struct {
	*compare.PacedArm
	BatchRate, QueryRate float64
	Window               time.Duration

	operationRate float64 // in the ingest window
	Figures       map[string]float64
}

// Measure plays a window of events alone, one with queries, and one with markers too.
func (r *IngestRun) Measure(ctx context.Context, balance bool) error {
	return r.whileSettled(ctx, balance, func(ctx context.Context) error {
		err := r.ingest(ctx)
		if err == nil {
			err = r.queries(ctx)
		}
		if err == nil && r.Indexes() {
			err = r.lag(ctx)
		}
		return err
	})
}

// whileSettled warms up and measures. It repeats both if the shard map changes meanwhile.
func (r *IngestRun) whileSettled(ctx context.Context, balance bool, measure func(context.Context) error) error {
	for range maxWindowTries {
		before, err := r.warmUp(ctx, balance)
		if err == nil {
			err = measure(ctx)
		}
		if err != nil || len(r.Nodes) == 1 {
			return err
		}
		if after, err := harness.MapIndex(ctx, r.Nodes); err != nil || after == before {
			return err
		}
	}
	return fmt.Errorf("%w: the shard map changed during each of %d measurements", bench.ErrCluster, maxWindowTries)
}

func (r *IngestRun) batches() pacedfleet.Task {
	return pacedfleet.Task{PerSecond: r.BatchRate, Do: func(int, time.Duration) { r.Fleet.Step() }}
}

// warmUp plays until no partition moves and, with balance, all nodes hold about as much. It returns the map index.
func (r *IngestRun) warmUp(ctx context.Context, balance bool) (index uint64, err error) {
	err = bench.Await(ctx, harness.DrainTimeout, func() error {
		if err := pacedfleet.Play(ctx, min(r.Window/5, time.Second), r.batches()); err != nil || len(r.Nodes) == 1 {
			return err
		}
		if err := harness.Balanced(ctx, r.Nodes, compare.PacedReplicas); err != nil {
			return err
		}
		each, sum, err := r.HeldBlocks(ctx)
		if err == nil && balance && float64(slices.Max(each)) > maxImbalance*float64(sum)/float64(len(each)) {
			err = fmt.Errorf("%w: the nodes hold %v blocks", bench.ErrCluster, each)
		}
		if err != nil {
			return err
		}
		if index, err = harness.MapIndex(ctx, r.Nodes); err != nil {
			return err
		}
		return pacedfleet.Play(ctx, min(r.Window/5, time.Second), r.batches()) // the requests above have paused the fleet
	})
	return index, err
}

// ingest counts the CPU until the index has caught up, so that falling behind saves none.
func (r *IngestRun) ingest(ctx context.Context) error {
	operations, late := 0, make([]time.Duration, 0, int(r.BatchRate*r.Window.Seconds())+1)
	var backlog time.Duration
	own, began := meter.ProcessCPU(), time.Now()
	each, cores, err := r.CoresOf(func() error {
		err := pacedfleet.Play(ctx, r.Window, pacedfleet.Task{PerSecond: r.BatchRate, Do: func(_ int, by time.Duration) {
			operations, late = operations+r.Fleet.Step(), append(late, by)
		}})
		if err != nil {
			return err
		}
		ended := time.Now()
		err = r.awaitLastBatch(ctx)
		backlog = time.Since(ended)
		return err
	})
	if err != nil {
		return err
	}
	window := r.Window.Seconds()
	stretch := time.Since(began).Seconds() / window
	r.operationRate = float64(operations) / window
	r.Figures["cores"], r.Figures["busiest"], r.Figures["operation"] = cores*stretch, slices.Max(each)*stretch, 1e9*cores*stretch/r.operationRate
	r.Figures["generator"] = (meter.ProcessCPU() - own).Seconds() / window
	r.Figures["rss"], r.Figures["block"] = r.RSS("VmRSS")/(1<<20), (r.RSS("RssAnon")-r.EmptyRSS)/float64(r.Fleet.Held())
	r.Figures["late99"], r.Figures["backlog"] = percentileMs(late, 99), milliseconds(backlog)
	return nil
}

// awaitLastBatch waits until the index shows a marker that follows the batches so far.
func (r *IngestRun) awaitLastBatch(ctx context.Context) error {
	workers := min(compare.PacedGroup, r.Fleet.Workers) // enough to reach every ingest node
	return r.AwaitMarker(ctx, r.Fleet.Mark(0, workers), workers)
}

// asker queries the prompts being served.
type asker struct {
	errgroup.Group
	sent int

	mu        sync.Mutex // guards the fields below
	latencies []time.Duration
	complete  int
}

func (a *asker) task(ctx context.Context, r *IngestRun) pacedfleet.Task {
	a.SetLimit(maxInFlight)
	random := rand.New(rand.NewPCG(5, 6))
	return pacedfleet.Task{PerSecond: r.QueryRate, Do: func(n int, _ time.Duration) {
		a.sent++
		query := r.PrepareQuery(n, random.IntN(r.Fleet.Workers))
		began := time.Now()
		a.TryGo(func() error {
			ok := query(ctx)
			took := time.Since(began)
			a.mu.Lock()
			defer a.mu.Unlock()
			if a.latencies = append(a.latencies, took); ok {
				a.complete++
			}
			return nil
		})
	}}
}

// report sets the figures of the queries, which must have ended.
func (a *asker) report(figures map[string]float64) {
	figures["failed"] = 100 * float64(a.sent-a.complete) / float64(a.sent)
	figures["query50"] = percentileMs(a.latencies, 50)
	figures["query99"] = percentileMs(a.latencies, 99)
}

// queries takes the CPU that the queries add to the ingest window as theirs.
func (r *IngestRun) queries(ctx context.Context) error {
	var a asker
	_, cores, err := r.CoresOf(func() error { return pacedfleet.Play(ctx, r.Window, r.batches(), a.task(ctx, r)) })
	if err = cmp.Or(a.Wait(), err); err != nil {
		return err
	}
	r.Figures["mixed"], r.Figures["query"] = cores, 1e3*(cores-r.Figures["cores"])/r.QueryRate
	a.report(r.Figures)
	return nil
}

// lag adds markers to the events and queries, and polls for them.
func (r *IngestRun) lag(ctx context.Context) error {
	var (
		mu   sync.Mutex
		lags []time.Duration
		a    asker
	)
	probes, probing := errgroup.WithContext(ctx)
	probed := make([]bool, r.Fleet.Workers) // a worker's next marker would evict the one being polled for
	random := rand.New(rand.NewPCG(7, 8))
	probe := func(n int, _ time.Duration) {
		worker := random.IntN(r.Fleet.Workers)
		mu.Lock()
		busy := probed[worker]
		probed[worker] = true
		mu.Unlock()
		if busy {
			return
		}
		published := time.Now()
		marker := r.Fleet.Mark(worker, worker+1)
		probes.Go(func() error {
			lag, err := r.lagOf(probing, n, marker, published)
			mu.Lock()
			defer mu.Unlock()
			lags, probed[worker] = append(lags, lag), false
			return err
		})
	}
	err := pacedfleet.Play(probing, min(r.Window, lagWindow), r.batches(), a.task(ctx, r), pacedfleet.Task{PerSecond: probeRate, Do: probe})
	if err = cmp.Or(probes.Wait(), a.Wait(), err); err != nil {
		return err
	}
	r.Figures["lag50"], r.Figures["lag99"] = percentileMs(lags, 50), percentileMs(lags, 99)
	return nil
}

// lagOf polls a node for a marker. The lag includes the query that first shows it.
func (r *IngestRun) lagOf(ctx context.Context, node int, marker []uint32, published time.Time) (time.Duration, error) {
	for {
		n, err := r.Holders(ctx, node, marker)
		lag := time.Since(published)
		switch {
		case n == 1:
			return lag, nil
		case lag > harness.ReadyTimeout || ctx.Err() != nil || r.Alive() != nil:
			return 0, cmp.Or(r.Alive(), err, fmt.Errorf("%w: a block is not visible after %v", bench.ErrWrongAnswers, lag))
		}
		time.Sleep(probePause + lag/8)
	}
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1e3 }

// percentileMs sorts samples.
func percentileMs(samples []time.Duration, p float64) float64 {
	slices.Sort(samples)
	return milliseconds(meter.Percentile(samples, p))
}
