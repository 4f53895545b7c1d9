package releasebench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/clusterbench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	releaseConnections = 256
	// releaseRounds is how often a CPU measurement sends every query.
	releaseRounds = 3
	// releaseLoadRate bounds the block operations per second that load a cluster. A burst starves
	// 16 nodes on two cores until they fail over.
	releaseLoadRate = 400_000
)

// queryTarget is a loaded cluster and a way to query it.
type queryTarget struct {
	nodes   []*harness.Node
	queries []workload.Query
	bodies  []json.RawMessage // of queries, with top_k; nil = use client.Query
}

// queryCost loads a cluster of each program once, and measures both in turn. Nodes are those of
// clusterbench.Measure.
func queryCost(n int, measure func(context.Context, *queryTarget) (float64, error)) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) (err error) {
		c := clusterbench.Config{Trace: b.Trace, Replicas: 2, Workers: b.Size(192, 12), Blocks: b.Size(4_000_000, 20_000), Settle: time.Duration(b.Size(0, 1))}
		c.SetDefaults()
		c.Rate = releaseLoadRate
		if b.work == nil {
			if b.work, err = workload.New(ctx, c.Workload()); err != nil {
				return err
			}
		}
		var bodies []json.RawMessage
		for _, q := range b.work.Queries {
			bodies = append(bodies, append(fmt.Appendf(nil, `{"top_k":%d,`, workload.TopK), q.Body[1:]...))
		}
		targets := map[string]*queryTarget{}
		var loading errgroup.Group // in parallel, since most of it is waiting for the shard map to settle
		for _, arm := range []string{compare.ArmOne, compare.ArmRelease} {
			t, c := &queryTarget{queries: b.work.Queries, bodies: bodies}, c
			targets[arm], c.Command = t, b.Command(arm)
			engines, openErr := b.work.Engines.Open()
			if err = errors.Join(err, openErr); openErr != nil {
				continue
			}
			defer func() {
				rig.StopAll(t.nodes)
				_ = engines.Close() // the measurement is over
			}()
			loading.Go(func() error { return t.load(ctx, &c, b.Dir, n, engines) })
		}
		if err := errors.Join(err, loading.Wait()); err != nil {
			return err
		}
		targets[armClient] = &queryTarget{nodes: targets[compare.ArmOne].nodes, queries: b.work.Queries}
		debug.FreeOSMemory() // the inputs' garbage must not be collected beside a measurement
		b.Inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked; owners per query:", c.Workers, len(bodies), workload.TopK)
		for _, arm := range []string{compare.ArmRelease, compare.ArmOne} {
			owners, err := targets[arm].warmUp(ctx, measure)
			if err != nil {
				return fmt.Errorf("%s: %w", arm, err)
			}
			b.Inputs += fmt.Sprintf(" %s %.2f", arm, owners)
		}
		return repeat(func(arm string) (float64, error) { return measure(ctx, targets[arm]) })
	}
}

// load starts the nodes, which the caller stops, and plays the tape to them.
func (t *queryTarget) load(ctx context.Context, c *clusterbench.Config, parent string, n int, engines *workload.Sockets) error {
	dir, err := os.MkdirTemp(parent, "cluster")
	if err != nil {
		return err
	}
	if t.nodes, err = harness.StartCluster(ctx, c.NodeOptions(), dir, n, false, false); err != nil {
		return err
	}
	if err := harness.Subscribe(ctx, t.nodes, engines, false); err != nil {
		return err
	}
	if err := engines.Play(ctx, c.Rate, engines.Tape.Batches); err != nil {
		return err
	}
	if n > 1 {
		err = harness.Settled(ctx, t.nodes, c.Replicas, c.Settle)
	} else {
		err = harness.AwaitRead(ctx, t.nodes, engines.Tape.Engines, engines.Tape.Batches)
	}
	if err != nil {
		return err
	}
	want := float64(engines.Tape.Stats.Held[indexer.Device]) * float64(min(c.Replicas, n))
	return bench.Await(ctx, harness.ReadyTimeout, func() error {
		_, err := harness.CheckHeld(ctx, t.nodes, want)
		return err
	})
}

// warmUp makes a run that does not count, and returns its reads per query without hedges. Programs
// place partitions differently, and a query's cost depends on that.
func (t *queryTarget) warmUp(ctx context.Context, measure func(context.Context, *queryTarget) (float64, error)) (float64, error) {
	if _, err := measure(ctx, t); err != nil {
		return 0, err
	}
	counters, err := harness.CountersOf(ctx, t.nodes)
	var owners, queries float64
	for _, c := range counters {
		owners, queries = owners+c.Owners-c.Hedges, queries+c.Queries
	}
	return owners / max(queries, 1), err
}

// queryCPU returns the nodes' CPU microseconds per query under load.
func queryCPU(ctx context.Context, t *queryTarget) (float64, error) {
	total := releaseRounds * len(t.queries)
	used, err := harness.UsageOf(t.nodes, func() error {
		var next atomic.Int64
		g, ctx := errgroup.WithContext(ctx)
		for connection := range releaseConnections {
			g.Go(func() (err error) {
				for i := int(next.Add(1)) - 1; i < total && err == nil; i = int(next.Add(1)) - 1 {
					_, err = t.query(ctx, connection, i%len(t.queries))
				}
				return err
			})
		}
		return g.Wait()
	})
	return used.CPU.Seconds() * 1e6 / float64(total), err
}

// loneLatency returns the median microseconds of a query, with one under way at a time.
func loneLatency(ctx context.Context, t *queryTarget) (float64, error) {
	var micros []float64
	for i := range t.queries {
		took, err := t.query(ctx, i, i)
		if err != nil {
			return 0, err
		}
		micros = append(micros, took.Seconds()*1e6)
	}
	return report.NewSpread(micros).Median, nil
}

// query sends query i to a node and checks the response. It retries after a partial response or a 503,
// which a busy machine may cause. A 503 to a large body may arrive as a broken connection.
func (t *queryTarget) query(ctx context.Context, node, i int) (took time.Duration, err error) {
	c, q, start := t.nodes[node%len(t.nodes)].HTTP, &t.queries[i], time.Now()
	for try := 1; try <= harness.MaxTries; try++ {
		scores := &api.Scores{}
		if t.bodies != nil {
			err = c.Post(ctx, "/query", t.bodies[i], scores)
		} else {
			scores, err = c.Query(ctx, client.Query{Model: workload.Model, Tokens: q.Tokens, TopK: workload.TopK})
		}
		switch took = time.Since(start); {
		case err == nil && !scores.Partial:
			return took, q.CheckBest(scores.Instances, workload.TopK)
		case err == nil:
			err = errors.Join(fmt.Errorf("%w: a partial response: %v", bench.ErrCluster, scores.Missing), harness.Backoff(ctx, try))
		case !errors.Is(err, client.ErrRefused) && !errors.Is(err, client.ErrNoServer):
			return 0, err
		}
	}
	return 0, err
}
