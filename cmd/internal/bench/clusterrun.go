package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// clusterRun is one repetition of one size.
type clusterRun struct {
	nodes                          int
	apart                          bool   // the nodes are no cluster
	batches, stored, removed, held uint64 // of the engines
	writtenStored, written         uint64 // blocks of the write phase: stored ones, all
	answers                        uint64
	queries, again, stale          int
	idle                           time.Duration // CPU of all nodes in idleLook
	each                           []nodeCPU     // write phase: from the end of the warm-up until all is applied
	write                          nodeCPU       // sum
	wall                           time.Duration // of the write phase
	query                          time.Duration // CPU of the query phase
	heldBy                         []float64     // blocks in each index
	wire                           traffic
	gaps                           float64
	queryEach                      []nodeCPU
	began, ended                   []nodeCounters // before the write phase, and after the queries
	samples                        map[string]int64
}

// measureCluster starts a cluster, gives it the work and reads the clocks. With profile,
// the CPU of so long a time from the first batch on is divided by part as well.
func measureCluster(ctx context.Context, c *ClusterConfig, w *clusterWork, n int, apart bool, profile time.Duration) (run *clusterRun, err error) {
	dir, err := os.MkdirTemp("", "kvcluster-bench-")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCluster, err)
	}
	defer os.RemoveAll(dir)
	nodes, err := startCluster(ctx, c, dir, n, apart, profile > 0)
	defer func() { rig.StopAll(nodes) }()
	if err != nil {
		return nil, err
	}
	engines, err := w.engines.open()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, engines.close()) }()
	if err := enter(ctx, nodes, engines, apart); err != nil {
		return nil, err
	}
	run = &clusterRun{nodes: n, apart: apart}
	if err := run.play(ctx, c, nodes, engines, profile); err != nil {
		return nil, err
	}
	if apart {
		return run, nil
	}
	return run, run.ask(ctx, w, nodes)
}

// play has the engines play, waits until every block is where it belongs and takes the
// CPU and the traffic of that time.
func (r *clusterRun) play(ctx context.Context, c *ClusterConfig, nodes []*benchNode, engines *engineSockets, profile time.Duration) (err error) {
	settle := func() error {
		if r.apart || len(nodes) <= c.Replicas { // every node owns everything
			return nil
		}
		return settled(ctx, nodes, c.Replicas, c.Settle)
	}
	warm, rest := engines.tape.batches[:engines.tape.warm], engines.tape.batches[engines.tape.warm:]
	if err := engines.play(ctx, c.Rate, warm); err != nil {
		return err
	}
	if err := awaitRead(ctx, nodes, engines.tape.engines, warm); err != nil {
		return err
	}
	if err := settle(); err != nil {
		return err
	}
	if r.began, err = countersOf(ctx, nodes); err != nil {
		return err
	}
	idle, err := cpuOf(nodes)
	if err != nil {
		return err
	}
	if err := sleepFor(ctx, idleLook); err != nil {
		return err
	}
	before, err := cpuOf(nodes)
	if err != nil {
		return err
	}
	_, idleSum := cpuSince(before, idle)
	r.idle = idleSum.process
	wireBefore, err := trafficOf(ctx, nodes)
	if err != nil {
		return err
	}
	if before, err = cpuOf(nodes); err != nil { // asking has cost some
		return err
	}
	profiled := r.profile(ctx, nodes, profile, c.ProfileDir)
	start := time.Now()
	if err := engines.play(ctx, c.Rate, rest); err != nil {
		return err
	}
	for i := range rest {
		r.writtenStored += rest[i].stored
		r.written += rest[i].stored + rest[i].removed
	}
	s := &engines.tape.stats
	r.batches, r.stored, r.removed, r.held = s.Batches, s.Stored.Blocks, s.Removed.Blocks, s.Held[indexer.Device]
	want := float64(r.held)
	if !r.apart {
		want *= float64(min(c.Replicas, len(nodes)))
	}
	// Full caches hold the same number of blocks throughout, so the count alone does not show the end.
	if err := awaitQuiet(ctx, nodes); err != nil {
		return err
	}
	if err := await(ctx, drain, func() error { return r.applied(ctx, nodes, want) }); err != nil {
		return err
	}
	r.wall = time.Since(start)
	after, err := cpuOf(nodes)
	if err != nil {
		return err
	}
	r.each, r.write = cpuSince(after, before)
	wireAfter, err := trafficOf(ctx, nodes)
	if err != nil {
		return err
	}
	r.wire = wireAfter.since(wireBefore)
	if err := profiled(); err != nil {
		return err
	}
	if c.ChangePrompts { // the balance is that after the cluster has adapted
		if err := settle(); err != nil {
			return err
		}
		if err := await(ctx, drain, func() error { return r.applied(ctx, nodes, want) }); err != nil {
			return err
		}
	}
	if err := awaitRead(ctx, nodes, engines.tape.engines, engines.tape.batches); err != nil {
		return err
	}
	return await(ctx, drain, func() error { return r.checkStreams(ctx, nodes) })
}

// awaitQuiet waits until the nodes together use less than a quarter of a core. Unlike a request,
// reading their clocks costs them nothing. It gives up silently, since they may never be quiet.
func awaitQuiet(ctx context.Context, nodes []*benchNode) error {
	const look = 100 * time.Millisecond
	for range drain / 4 / look {
		before, err := cpuOf(nodes)
		if err != nil {
			return err
		}
		if err := sleepFor(ctx, look); err != nil {
			return err
		}
		after, err := cpuOf(nodes)
		if err != nil {
			return err
		}
		if _, used := cpuSince(after, before); used.process < look/4 {
			break
		}
	}
	return nil
}

func sleepFor(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// applied returns nil when the indices hold so many blocks in all.
func (r *clusterRun) applied(ctx context.Context, nodes []*benchNode, want float64) error {
	sum := 0.0
	r.heldBy = r.heldBy[:0]
	for _, b := range nodes {
		if err := b.alive(); err != nil {
			return final{err}
		}
		var st struct {
			Index struct {
				Held map[string]float64 `json:"held_blocks"`
			}
		}
		if err := b.http.Get(ctx, "/status", nil, &st); err != nil {
			return err
		}
		r.heldBy = append(r.heldBy, st.Index.Held["device"])
		sum += st.Index.Held["device"]
	}
	if sum != want {
		return fmt.Errorf("%w: the nodes hold %.0f blocks, want %.0f", ErrCluster, sum, want)
	}
	return nil
}

// profile takes a profile of all nodes at once; the function that it returns waits for
// them.
func (r *clusterRun) profile(ctx context.Context, nodes []*benchNode, d time.Duration, dir string) (wait func() error) {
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
			raw, err := fetchProfile(ctx, b.pprof, int(math.Ceil(d.Seconds())))
			if err == nil && dir != "" {
				err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%d-nodes-%s.pprof", len(nodes), b.Name)), raw, 0o644)
			}
			var parts map[string]int64
			if err == nil {
				parts, err = countParts(raw)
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

// awaitRead waits until every engine's stream has reached its last one of batches. It compares
// sequences, because a stream's counters start from zero when it moves to another node.
func awaitRead(ctx context.Context, nodes []*benchNode, engines []tapedEngine, batches []tapedBatch) error {
	unread := map[api.ID]uint64{}
	for i := range batches {
		unread[api.ID(fmt.Sprint(engines[batches[i].engine].Instance))] = batches[i].seq
	}
	return await(ctx, drain, func() error {
		for _, b := range nodes {
			var workers []api.Worker
			if err := b.http.Get(ctx, "/workers", nil, &workers); err != nil {
				return err
			}
			for _, w := range workers {
				if seq := w.Listeners["0"].Stats().Sequence; seq != nil && *seq == unread[w.Instance] {
					delete(unread, w.Instance)
				}
			}
			if len(unread) == 0 {
				return nil
			}
		}
		return fmt.Errorf("%w: the last batch of %d engines has not been read", ErrCluster, len(unread))
	})
}

// checkStreams counts the gaps, and fails if events were lost or rejected.
func (r *clusterRun) checkStreams(ctx context.Context, nodes []*benchNode) error {
	sums := map[string]float64{}
	for _, b := range nodes {
		if err := b.metrics(ctx, func(name, _ string, v float64) { sums[name] += v }); err != nil {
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
			return final{fmt.Errorf("%w: %s is %g", ErrCluster, lost, sums[lost])}
		}
	}
	return nil
}

// ask puts all queries to the nodes and takes the CPU of that. The first round does not count: it
// makes the connections, and touches memory for the first time in each node.
func (r *clusterRun) ask(ctx context.Context, w *clusterWork, nodes []*benchNode) error {
	warm, err := r.askAll(ctx, w, nodes, 0)
	if err != nil {
		return err
	}
	before, err := cpuOf(nodes)
	if err != nil {
		return err
	}
	for round := range queryRounds {
		if r.answers, err = r.askAll(ctx, w, nodes, round); err != nil {
			return err
		}
		if r.answers != warm {
			return fmt.Errorf("%w: the same queries had other answers", ErrCluster)
		}
	}
	after, err := cpuOf(nodes)
	if err != nil {
		return err
	}
	each, used := cpuSince(after, before)
	r.queryEach, r.query, r.queries = each, used.process/queryRounds, len(w.queries)
	r.ended, err = countersOf(ctx, nodes)
	return err
}

// askAll puts each query once, some at a time, to the nodes in turn, and again where an answer is
// partial. It returns a digest of the answers.
func (r *clusterRun) askAll(ctx context.Context, w *clusterWork, nodes []*benchNode, round int) (uint64, error) {
	answers := make([]json.RawMessage, len(w.queries))
	var next, again, stale atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range clusterClients {
		g.Go(func() error {
			for i := next.Add(1) - 1; i < int64(len(answers)); i = next.Add(1) - 1 {
				a, tried, err := askUntilWhole(ctx, nodes, int(i)+round, w.queries[i].body)
				if err != nil {
					return fmt.Errorf("query %d: %w", i, err)
				}
				again.Add(int64(tried - 1))
				if a.Stale {
					stale.Add(1)
				}
				answers[i] = a.Instances
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return 0, err
	}
	var sum uint64
	for i, a := range answers {
		digest, err := w.queries[i].check(a)
		if err != nil {
			return 0, fmt.Errorf("query %d: %w", i, err)
		}
		sum = 31*sum + digest
	}
	r.again += int(again.Load())
	r.stale += int(stale.Load())
	return sum, nil
}

type clusterAnswer struct {
	Instances      json.RawMessage
	Partial, Stale bool
}

func askUntilWhole(ctx context.Context, nodes []*benchNode, i int, body json.RawMessage) (a clusterAnswer, tried int, err error) {
	for try := 1; try <= tries; try++ {
		a = clusterAnswer{}
		if err := nodes[(i+try)%len(nodes)].http.Post(ctx, "/query", body, &a); err != nil || !a.Partial {
			return a, try, err
		}
	}
	return a, tries, fmt.Errorf("%w: the answer is partial at every attempt", ErrCluster)
}
