package bench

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

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// probeRate is in markers per second. Each takes about ten polls, which must stay below the queries' cost.
	probeRate = 25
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
func pacedIngest(nodes int) func(context.Context, *peerBench) (peerRepetition, error) {
	return func(_ context.Context, b *peerBench) (peerRepetition, error) {
		fleet := b.fleet()
		return b.paced(nodes, fleet, cmp.Or(b.Queries, b.requestRate(fleet))), nil
	}
}

// prepareBesideDynamo plays as many workers as Dynamo has descriptors for.
func prepareBesideDynamo(_ context.Context, b *peerBench) (peerRepetition, error) {
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		return nil, err
	}
	fleet := b.fleet()
	if b.Workers == 0 {
		fleet.Workers = min(fleet.Workers, max(1, (int(min(files.Max, 1<<20))-spareFiles)/dynamoFiles))
	}
	return b.paced(1, fleet, cmp.Or(b.Queries, dynamoQueryRate)), nil
}

func (b *peerBench) requestRate(fleet pacedfleet.Config) float64 {
	return cmp.Or(b.Rate, defaultRate) * float64(fleet.Workers)
}

// paced measures each arm with fresh processes and a fresh fleet.
func (b *peerBench) paced(nodes int, fleet pacedfleet.Config, queryRate float64) peerRepetition {
	return inTurn(func(ctx context.Context, arm string) (map[string]float64, error) {
		a, err := b.startPaced(ctx, arm, nodes, fleet)
		if err != nil {
			return nil, err
		}
		defer a.close()
		r := pacedRun{pacedArm: a, batchRate: b.requestRate(fleet) * pacedfleet.RequestBatches, queryRate: queryRate, window: b.window(), figures: map[string]float64{}}
		b.stage(arm + ": measure")
		if err := r.measure(ctx, !b.Quick); err != nil {
			return nil, err
		}
		b.inputs = fmt.Sprintf("%d workers, %.1f M blocks; per second %.0f batches, %.2f M block operations and %.0f queries; windows of %v; %d prompts checked",
			fleet.Workers, float64(a.fleet.Held())/1e6, r.batchRate, r.operationRate/1e6, queryRate, r.window, pacedSamples)
		b.stage(arm + ": verify")
		return r.figures, a.verify(ctx)
	})
}

// pacedRun is one run of one arm.
type pacedRun struct {
	*pacedArm
	batchRate, queryRate float64
	window               time.Duration

	operationRate float64 // in the ingest window
	figures       map[string]float64
}

// measure plays a window of events alone, and then one with queries. It repeats both if the shard map changes meanwhile.
func (r *pacedRun) measure(ctx context.Context, balance bool) error {
	for range maxWindowTries {
		before, err := r.warmUp(ctx, balance)
		if err == nil {
			err = r.ingest(ctx)
		}
		if err == nil {
			err = r.mixed(ctx)
		}
		if err != nil || len(r.nodes) == 1 {
			return err
		}
		if after, err := mapIndex(ctx, r.nodes); err != nil || after == before {
			return err
		}
	}
	return fmt.Errorf("%w: the shard map changed during each of %d measurements", ErrCluster, maxWindowTries)
}

func (r *pacedRun) batches() pacedfleet.Task {
	return pacedfleet.Task{PerSecond: r.batchRate, Do: func(int, time.Duration) { r.fleet.Step() }}
}

// warmUp plays until no partition moves and, with balance, all nodes hold about as much. It returns the map index.
func (r *pacedRun) warmUp(ctx context.Context, balance bool) (index uint64, err error) {
	err = await(ctx, drain, func() error {
		if err := pacedfleet.Play(ctx, r.window/5, r.batches()); err != nil || len(r.nodes) == 1 {
			return err
		}
		if err := balanced(ctx, r.nodes, pacedReplicas); err != nil {
			return err
		}
		each, sum, err := r.heldBlocks(ctx)
		if err == nil && balance && float64(slices.Max(each)) > maxImbalance*float64(sum)/float64(len(each)) {
			err = fmt.Errorf("%w: the nodes hold %v blocks", ErrCluster, each)
		}
		if err != nil {
			return err
		}
		if index, err = mapIndex(ctx, r.nodes); err != nil {
			return err
		}
		return pacedfleet.Play(ctx, r.window/5, r.batches()) // the requests above have paused the fleet
	})
	return index, err
}

// ingest counts the CPU until the index has caught up, so that falling behind saves none.
func (r *pacedRun) ingest(ctx context.Context) error {
	operations, late := 0, make([]time.Duration, 0, int(r.batchRate*r.window.Seconds())+1)
	var backlog time.Duration
	own, began := processCPU(), time.Now()
	each, cores, err := r.coresOf(func() error {
		err := pacedfleet.Play(ctx, r.window, pacedfleet.Task{PerSecond: r.batchRate, Do: func(_ int, by time.Duration) {
			operations, late = operations+r.fleet.Step(), append(late, by)
		}})
		if err != nil {
			return err
		}
		workers, ended := min(pacedGroup, r.fleet.Workers), time.Now() // enough to reach every ingest node
		err = r.awaitMarker(ctx, r.fleet.Mark(0, workers), workers)
		backlog = time.Since(ended)
		return err
	})
	if err != nil {
		return err
	}
	window := r.window.Seconds()
	stretch := time.Since(began).Seconds() / window
	r.operationRate = float64(operations) / window
	r.figures["cores"], r.figures["busiest"], r.figures["operation"] = cores*stretch, slices.Max(each)*stretch, 1e9*cores*stretch/r.operationRate
	r.figures["generator"] = (processCPU() - own).Seconds() / window
	r.figures["rss"], r.figures["block"] = r.rss("VmRSS")/(1<<20), (r.rss("RssAnon")-r.emptyRSS)/float64(r.fleet.Held())
	r.figures["late99"], r.figures["backlog"] = percentileMs(late, 99), milliseconds(backlog)
	return nil
}

// mixed adds queries for the prompts being served, and markers whose lag is polled for.
func (r *pacedRun) mixed(ctx context.Context) error {
	var (
		mu              sync.Mutex
		latencies, lags []time.Duration
		asked, complete int
		queries         errgroup.Group
	)
	queries.SetLimit(maxInFlight)
	probes, probing := errgroup.WithContext(ctx)
	probed := make([]bool, r.fleet.Workers) // a worker's next marker would evict the one being polled for
	random := rand.New(rand.NewPCG(5, 6))
	query := func(n int, _ time.Duration) {
		asked++
		q, began := client.Query{Model: clusterModel, Tokens: r.fleet.Newest(random.IntN(r.fleet.Workers)).Tokens, TopK: releaseTopK}, time.Now()
		queries.TryGo(func() error {
			scores, err := r.nodes[n%len(r.nodes)].http.Query(ctx, q)
			took := time.Since(began)
			mu.Lock()
			defer mu.Unlock()
			if latencies = append(latencies, took); err == nil && scores.Complete() {
				complete++
			}
			return nil
		})
	}
	probe := func(n int, _ time.Duration) {
		worker := random.IntN(r.fleet.Workers)
		mu.Lock()
		busy := probed[worker]
		probed[worker] = true
		mu.Unlock()
		if busy {
			return
		}
		published := time.Now()
		marker := r.fleet.Mark(worker, worker+1)
		probes.Go(func() error {
			lag, err := r.lagOf(probing, n, marker, published)
			mu.Lock()
			defer mu.Unlock()
			lags, probed[worker] = append(lags, lag), false
			return err
		})
	}
	_, cores, err := r.coresOf(func() error {
		return pacedfleet.Play(probing, r.window, r.batches(), pacedfleet.Task{PerSecond: r.queryRate, Do: query}, pacedfleet.Task{PerSecond: probeRate, Do: probe})
	})
	if err = cmp.Or(probes.Wait(), queries.Wait(), err); err != nil {
		return err
	}
	r.figures["mixed"], r.figures["failed"] = cores, 100*float64(asked-complete)/float64(asked)
	r.figures["lag50"], r.figures["lag99"] = percentileMs(lags, 50), percentileMs(lags, 99)
	r.figures["query50"], r.figures["query99"] = percentileMs(latencies, 50), percentileMs(latencies, 99)
	return nil
}

// lagOf polls a node for a marker. The lag includes the query that first shows it.
func (r *pacedRun) lagOf(ctx context.Context, node int, marker []uint32, published time.Time) (time.Duration, error) {
	for {
		n, err := r.holders(ctx, node, marker)
		lag := time.Since(published)
		switch {
		case n == 1:
			return lag, nil
		case lag > clusterReady || ctx.Err() != nil || r.alive() != nil:
			return 0, cmp.Or(r.alive(), err, fmt.Errorf("%w: a block is not visible after %v", ErrWrongAnswers, lag))
		}
		time.Sleep(probePause + lag/8)
	}
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1e3 }

// percentileMs sorts samples.
func percentileMs(samples []time.Duration, p float64) float64 {
	slices.Sort(samples)
	return milliseconds(percentile(samples, p))
}
