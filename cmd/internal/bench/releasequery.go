package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	releaseTopK        = 8
	releaseConnections = 256
	// releaseRounds is how often a run for CPU asks every query.
	releaseRounds = 3
	// releaseLoadRate bounds the block operations per second that load a cluster. A burst starves
	// 16 nodes on two cores until they fail over.
	releaseLoadRate = 400_000
)

// queryTarget is a loaded cluster and a way to query it.
type queryTarget struct {
	nodes   []*benchNode
	queries []clusterQuery
	bodies  []json.RawMessage // of queries, with top_k; nil = use client.Query
}

// queryCost loads a cluster of each program once, and measures both in turn. Nodes are those of
// MeasureCluster.
func queryCost(n int, measure func(context.Context, *queryTarget) (float64, error)) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) (err error) {
		c := ClusterConfig{Trace: b.Trace, Replicas: 2, Workers: b.size(192, 12), Blocks: b.size(4_000_000, 20_000), Settle: time.Duration(b.size(0, 1))}
		c.SetDefaults()
		c.Rate = releaseLoadRate
		if b.work == nil {
			if b.work, err = newClusterWork(ctx, c); err != nil {
				return err
			}
		}
		var bodies []json.RawMessage
		for _, q := range b.work.queries {
			bodies = append(bodies, append(fmt.Appendf(nil, `{"top_k":%d,`, releaseTopK), q.body[1:]...))
		}
		targets := map[string]*queryTarget{}
		var loading errgroup.Group // in parallel, since most of it is waiting for the shard map to settle
		for _, arm := range []string{armOne, armRelease} {
			t, c := &queryTarget{queries: b.work.queries, bodies: bodies}, c
			targets[arm], c.Command = t, b.command(arm)
			engines, openErr := b.work.engines.open()
			if err = errors.Join(err, openErr); openErr != nil {
				continue
			}
			defer func() {
				rig.StopAll(t.nodes)
				_ = engines.close() // the figures are taken
			}()
			loading.Go(func() error { return t.load(ctx, &c, b.dir, n, engines) })
		}
		if err := errors.Join(err, loading.Wait()); err != nil {
			return err
		}
		targets[armClient] = &queryTarget{nodes: targets[armOne].nodes, queries: b.work.queries}
		debug.FreeOSMemory() // the inputs' garbage must not be collected beside a measurement
		b.inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked; owners per query:", c.Workers, len(bodies), releaseTopK)
		for _, arm := range []string{armRelease, armOne} {
			owners, err := targets[arm].warmUp(ctx, measure)
			if err != nil {
				return fmt.Errorf("%s: %w", arm, err)
			}
			b.inputs += fmt.Sprintf(" %s %.2f", arm, owners)
		}
		return repeat(func(arm string) (float64, error) { return measure(ctx, targets[arm]) })
	}
}

// load starts the nodes, which the caller stops, and plays the tape to them.
func (t *queryTarget) load(ctx context.Context, c *ClusterConfig, parent string, n int, engines *engineSockets) error {
	dir, err := os.MkdirTemp(parent, "cluster")
	if err != nil {
		return err
	}
	if t.nodes, err = startCluster(ctx, c, dir, n, false, false); err != nil {
		return err
	}
	if err := enter(ctx, t.nodes, engines, false); err != nil {
		return err
	}
	if err := engines.play(ctx, c.Rate, engines.tape.batches); err != nil {
		return err
	}
	if n > 1 {
		err = settled(ctx, t.nodes, c.Replicas, c.Settle)
	} else {
		err = awaitRead(ctx, t.nodes, engines.tape.engines, engines.tape.batches)
	}
	if err != nil {
		return err
	}
	want := float64(engines.tape.stats.Held[indexer.Device]) * float64(min(c.Replicas, n))
	return await(ctx, clusterReady, func() error { return new(clusterRun).applied(ctx, t.nodes, want) })
}

// warmUp makes a run that does not count, and returns its reads per query without hedges. Programs
// place partitions differently, and a query's cost depends on that.
func (t *queryTarget) warmUp(ctx context.Context, measure func(context.Context, *queryTarget) (float64, error)) (float64, error) {
	if _, err := measure(ctx, t); err != nil {
		return 0, err
	}
	counters, err := countersOf(ctx, t.nodes)
	var owners, queries float64
	for _, c := range counters {
		owners, queries = owners+c.owners-c.hedges, queries+c.queries
	}
	return owners / max(queries, 1), err
}

// queryCPU returns the nodes' CPU microseconds per query under load.
func queryCPU(ctx context.Context, t *queryTarget) (float64, error) {
	before, err := cpuOf(t.nodes)
	if err != nil {
		return 0, err
	}
	total := releaseRounds * len(t.queries)
	var next atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for connection := range releaseConnections {
		g.Go(func() (err error) {
			for i := int(next.Add(1)) - 1; i < total && err == nil; i = int(next.Add(1)) - 1 {
				_, err = t.ask(ctx, connection, i%len(t.queries))
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return 0, err
	}
	after, err := cpuOf(t.nodes)
	_, used := cpuSince(after, before)
	return used.process.Seconds() * 1e6 / float64(total), err
}

// loneLatency returns the median microseconds of a query, with one under way at a time.
func loneLatency(ctx context.Context, t *queryTarget) (float64, error) {
	var micros []float64
	for i := range t.queries {
		took, err := t.ask(ctx, i, i)
		if err != nil {
			return 0, err
		}
		micros = append(micros, took.Seconds()*1e6)
	}
	return NewSpread(micros).Median, nil
}

// ask sends query i to a node and checks the response. It tries again after a partial response or
// a 503, which a busy machine may cause. A 503 to a large body may arrive as a broken connection.
func (t *queryTarget) ask(ctx context.Context, node, i int) (took time.Duration, err error) {
	c, q, start := t.nodes[node%len(t.nodes)].http, &t.queries[i], time.Now()
	for range tries {
		scores := &api.Scores{}
		if t.bodies != nil {
			err = c.Post(ctx, "/query", t.bodies[i], scores)
		} else {
			scores, err = c.Query(ctx, client.Query{Model: clusterModel, Tokens: q.tokens, TopK: releaseTopK})
		}
		switch took = time.Since(start); {
		case err == nil && !scores.Partial:
			return took, q.checkBest(scores.Instances, releaseTopK)
		case err == nil:
			err = fmt.Errorf("%w: a partial response: %v", ErrCluster, scores.Missing)
		case !errors.Is(err, client.ErrRefused) && !errors.Is(err, client.ErrNoServer):
			return 0, err
		}
	}
	return 0, err
}

// checkBest compares a response that is limited to k workers with the model. Ties may go either way.
func (q *clusterQuery) checkBest(instances map[string]api.Score, k int) error {
	var got []int
	for instance, score := range instances {
		if int(score.Longest) != q.want[instance] {
			return fmt.Errorf("%w: instance %s scores %d, the model says %d", ErrWrongAnswers, instance, score.Longest, q.want[instance])
		}
		got = append(got, int(score.Longest))
	}
	slices.Sort(got)
	want := slices.Sorted(maps.Values(q.want))
	if want = want[max(0, len(want)-k):]; !slices.Equal(got, want) {
		return fmt.Errorf("%w: the best scores are %v, the model says %v", ErrWrongAnswers, got, want)
	}
	return nil
}
