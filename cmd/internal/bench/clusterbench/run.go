package clusterbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/cpuprofile"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// idleWindow is the duration of the idle measurement.
	idleWindow = time.Second
	// queryRounds is how often each query is measured. Each round sends it to the next node, so
	// that 1, 2, 4 or 8 nodes all get the same mix of long and short prompts.
	queryRounds = 8
)

// clusterRun is one repetition of one size.
type clusterRun struct {
	nodes                          int
	apart                          bool   // the nodes are standalone
	batches, stored, removed, held uint64 // of the engines
	writtenStored, written         uint64 // blocks of the write phase: stored, and stored plus removed
	digest                         uint64
	queries, retries, stale        int
	missing                        string          // what a partial response lacked
	idle                           time.Duration   // CPU of all nodes in idleWindow
	each                           []time.Duration // write phase: from the end of the warm-up until all is applied
	write                          time.Duration   // sum
	wall                           time.Duration   // of the write phase
	query                          time.Duration   // CPU of the query phase
	heldBy                         []float64       // blocks in each index
	wire                           traffic
	gaps                           float64
	queryEach                      []time.Duration
	began, ended                   []harness.Counters // before the write phase, and after the queries
	samples                        map[string]int64
}

// measureRun runs one repetition on n fresh nodes. If profile is positive, it also profiles that
// much of the write phase.
func measureRun(ctx context.Context, c *Config, w *workload.Work, n int, apart bool, profile time.Duration) (run *clusterRun, err error) {
	dir, err := os.MkdirTemp("", "kvcluster-bench-")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", bench.ErrCluster, err)
	}
	defer os.RemoveAll(dir)
	nodes, err := harness.StartCluster(ctx, c.NodeOptions(), dir, n, apart, profile > 0)
	defer func() { rig.StopAll(nodes) }()
	if err != nil {
		return nil, err
	}
	engines, err := w.Engines.Open()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, engines.Close()) }()
	if err := harness.Subscribe(ctx, nodes, engines, apart); err != nil {
		return nil, err
	}
	run = &clusterRun{nodes: n, apart: apart}
	if err := run.play(ctx, c, nodes, engines, profile); err != nil {
		return nil, err
	}
	if apart {
		return run, nil
	}
	return run, run.measureQueries(ctx, w, nodes)
}

// play publishes the warm-up and then the measured batches. It records CPU and traffic until all
// replicas have applied them.
func (r *clusterRun) play(ctx context.Context, c *Config, nodes []*harness.Node, engines *workload.Sockets, profile time.Duration) (err error) {
	settle := func() error {
		if r.apart || len(nodes) <= c.Replicas { // every node owns everything
			return nil
		}
		return harness.Settled(ctx, nodes, c.Replicas, c.Settle)
	}
	warm, measured := engines.Tape.Batches[:engines.Tape.Warm], engines.Tape.Batches[engines.Tape.Warm:]
	if err := engines.Play(ctx, c.Rate, warm); err != nil {
		return err
	}
	if err := harness.AwaitRead(ctx, nodes, engines.Tape.Engines, warm); err != nil {
		return err
	}
	if err := settle(); err != nil {
		return err
	}
	if r.began, err = harness.CountersOf(ctx, nodes); err != nil {
		return err
	}
	idle, err := harness.UsageOf(nodes, func() error { return transport.Sleep(ctx, idleWindow) })
	if err != nil {
		return err
	}
	r.idle = idle.CPU
	wireBefore, err := trafficOf(ctx, nodes)
	if err != nil {
		return err
	}
	for i := range measured {
		r.writtenStored += measured[i].Stored
		r.written += measured[i].Stored + measured[i].Removed
	}
	s := &engines.Tape.Stats
	r.batches, r.stored, r.removed, r.held = s.Batches, s.Stored.Blocks, s.Removed.Blocks, s.Held[indexer.Device]
	want := float64(r.held)
	if !r.apart {
		want *= float64(min(c.Replicas, len(nodes)))
	}
	var profiled func() error
	write, err := harness.UsageOf(nodes, func() error { // excludes the cost of the scrapes
		profiled = r.profile(ctx, nodes, profile, c.ProfileDir)
		if err := engines.Play(ctx, c.Rate, measured); err != nil {
			return err
		}
		// Full caches hold the same number of blocks throughout, so the count alone does not show the end.
		if err := awaitQuiet(ctx, nodes); err != nil {
			return err
		}
		return bench.Await(ctx, harness.DrainTimeout, func() error { return r.applied(ctx, nodes, want) })
	})
	if err != nil {
		return err
	}
	r.wall, r.each, r.write = write.Wall, write.Each, write.CPU
	wireAfter, err := trafficOf(ctx, nodes)
	if err != nil {
		return err
	}
	r.wire = wireAfter.since(wireBefore)
	if err := profiled(); err != nil {
		return err
	}
	if c.ChangePrompts { // measure the balance after the cluster has adapted
		if err := settle(); err != nil {
			return err
		}
		if err := bench.Await(ctx, harness.DrainTimeout, func() error { return r.applied(ctx, nodes, want) }); err != nil {
			return err
		}
	}
	if err := harness.AwaitRead(ctx, nodes, engines.Tape.Engines, engines.Tape.Batches); err != nil {
		return err
	}
	return bench.Await(ctx, harness.DrainTimeout, func() error { return r.checkStreams(ctx, nodes) })
}

// awaitQuiet waits until the nodes together use less than a quarter of a core. Unlike a request,
// reading their clocks costs them nothing. It gives up silently, since they may never be quiet.
func awaitQuiet(ctx context.Context, nodes []*harness.Node) error {
	const interval = 100 * time.Millisecond
	for range harness.DrainTimeout / 4 / interval {
		used, err := harness.UsageOf(nodes, func() error { return transport.Sleep(ctx, interval) })
		if err != nil || used.CPU < interval/4 {
			return err
		}
	}
	return nil
}

func (r *clusterRun) applied(ctx context.Context, nodes []*harness.Node, want float64) (err error) {
	r.heldBy, err = harness.CheckHeld(ctx, nodes, want)
	return err
}

// profile starts profiling all nodes. The returned function waits for the profiles and sets r.samples.
func (r *clusterRun) profile(ctx context.Context, nodes []*harness.Node, d time.Duration, dir string) (wait func() error) {
	if d == 0 {
		return func() error { return nil }
	}
	type one struct {
		parts map[string]int64
		err   error
	}
	all := make(chan one, len(nodes))
	for _, b := range nodes {
		go func() {
			raw, err := cpuprofile.Fetch(ctx, b.Pprof, int(math.Ceil(d.Seconds())))
			if err == nil && dir != "" {
				err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%d-nodes-%s.pprof", len(nodes), b.Name)), raw, 0o644)
			}
			var parts map[string]int64
			if err == nil {
				parts, err = cpuprofile.CountParts(raw)
			}
			all <- one{parts, err}
		}()
	}
	return func() error {
		r.samples = map[string]int64{}
		var errs []error
		for range nodes {
			o := <-all
			errs = append(errs, o.err)
			for k, v := range o.parts {
				r.samples[k] += v
			}
		}
		return errors.Join(errs...)
	}
}

// checkStreams counts the gaps, and fails if events were lost or rejected.
func (r *clusterRun) checkStreams(ctx context.Context, nodes []*harness.Node) error {
	sums := map[string]float64{}
	for _, b := range nodes {
		if err := b.Metrics(ctx, func(name, _ string, v float64) { sums[name] += v }); err != nil {
			return err
		}
	}
	r.gaps = sums["kvcluster_ingest_gaps_total"]
	for _, lost := range []string{
		"kvcluster_ingest_rank_losses_total", "kvcluster_stream_losses_total",
		"kvcluster_stream_rejected_events_total", "kvcluster_stream_rejected_blocks_total",
		"kvcluster_stream_orphan_blocks_lost_total", "kvcluster_degraded_streams", "kvcluster_index_faults_total",
	} {
		if sums[lost] > 0 {
			return bench.Final(fmt.Errorf("%w: %s is %g", bench.ErrCluster, lost, sums[lost]))
		}
	}
	return nil
}

// measureQueries measures the CPU of the queries. It excludes a first round, which opens connections
// and touches new memory in each node.
func (r *clusterRun) measureQueries(ctx context.Context, w *workload.Work, nodes []*harness.Node) error {
	warm, err := r.queryRound(ctx, w, nodes, 0)
	if err != nil {
		return err
	}
	used, err := harness.UsageOf(nodes, func() (err error) {
		for round := range queryRounds {
			if r.digest, err = r.queryRound(ctx, w, nodes, round); err != nil {
				return err
			}
			if r.digest != warm {
				return fmt.Errorf("%w: the same queries had other answers", bench.ErrCluster)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.queryEach, r.query, r.queries = used.Each, used.CPU/queryRounds, len(w.Queries)
	r.ended, err = harness.CountersOf(ctx, nodes)
	return err
}

// queryRound runs one round of queries, counts its retries and stale responses, and returns its digest.
func (r *clusterRun) queryRound(ctx context.Context, w *workload.Work, nodes []*harness.Node, round int) (uint64, error) {
	q, err := harness.QueryAll(ctx, w, nodes, round)
	r.retries += q.Retries
	r.stale += q.Stale
	r.missing = cmp.Or(r.missing, q.Missing)
	return q.Digest, err
}
