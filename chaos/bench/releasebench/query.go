package releasebench

import (
	"encoding/json"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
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
	// releaseSettle is how long the shard map must be stable before a measurement. The leader takes up to 12 s to react
	// to a hot partition, and replaced owners receive frames for 6 s.
	releaseSettle = 14 * time.Second
)

// queryTarget is a loaded cluster and a way to query it.
type queryTarget struct {
	*driver.Cluster
	queries []workload.Query
	bodies  []json.RawMessage // of queries, with top_k; nil = use client.Query
}

// queryCost loads a cluster of each program once. The first row records the work.
func queryCost(work *workload.Work, nodes int, measure func(queryTarget) float64) prepareRow {
	return func(b *compare.Bench) measureArm {
		c := workload.Config{Trace: b.Trace, Workers: b.Size(192, 12), Blocks: b.Size(4_000_000, 20_000), BlockSize: 16, Capacity: 16384}
		settle := time.Duration(b.Size(int(releaseSettle), 1))
		if work.Engines == nil {
			*work = *workload.New(b, c)
		}
		bodies := bench.Map(work.Queries, func(q workload.Query) json.RawMessage {
			return append(fmt.Appendf(nil, `{"top_k":%d,`, workload.TopK), q.Body[1:]...)
		})
		arms := []string{compare.ArmRelease, compare.ArmOne}
		clusters := make([]*driver.Cluster, len(arms))
		b.Each(len(arms), len(arms), func(i int) { // in parallel, since most of it is waiting for the shard map to settle
			r := driver.Start(b.Scenario, b.Pinned(arms[i]), nodes).OpenTape(work.Engines)
			r.AwaitActive()
			r.Play(releaseLoadRate, r.Tape.Batches)
			if nodes > 1 {
				r.AwaitRest(settle)
			} else {
				r.AwaitRead()
			}
			r.AwaitHeld(driver.ReadyTimeout, int(r.Tape.Stats.Held[indexer.Device]), false)
			clusters[i] = r.Cluster
		})
		debug.FreeOSMemory() // the inputs' garbage must not be collected beside a measurement
		b.Inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked; owners per query:", c.Workers, len(bodies), workload.TopK)
		targets := map[string]queryTarget{armClient: {clusters[1], work.Queries, nil}}
		for i, arm := range arms {
			targets[arm] = queryTarget{clusters[i], work.Queries, bodies}
			measure(targets[arm]) // a warm-up
			// Programs place partitions differently, and a query's cost depends on that.
			b.Inputs += fmt.Sprintf(" %s %.2f", arm, driver.Scrape(clusters[i].Nodes()...).OwnersPerQuery())
		}
		return func(_ *bench.Scenario, arm string) float64 { return measure(targets[arm]) }
	}
}

// cpu returns the nodes' CPU microseconds per query under load.
func (t queryTarget) cpu() float64 {
	total := releaseRounds * len(t.queries)
	used := t.Measure(func() {
		t.Each(total, releaseConnections, func(i int) { t.query(i+i/len(t.queries), i%len(t.queries)) })
	})
	return used.CPU * 1e6 / float64(total)
}

// loneLatency returns the median microseconds of a query, with one under way at a time.
func (t queryTarget) loneLatency() float64 {
	return report.Median(bench.Map(driver.Range(0, len(t.queries)), func(i int) float64 { return t.query(i, i).Seconds() * 1e6 }))
}

// query sends query i to the node in turn and checks the response. It retries after a partial response or a 503,
// which a busy machine may cause. A 503 to a large body may arrive as a broken connection.
func (t queryTarget) query(turn, i int) (took time.Duration) {
	c, q, began := t.Pick(turn).HTTP, &t.queries[i], time.Now()
	t.UntilComplete(func(int) (err error) {
		scores := &api.Scores{}
		if t.bodies != nil {
			err = c.Post(t, "/query", t.bodies[i], scores)
		} else {
			scores, err = c.Query(t, client.Query{Model: workload.Model, Tokens: q.Tokens, TopK: workload.TopK})
		}
		took = time.Since(began)
		switch {
		case errors.Is(err, client.ErrRefused) || errors.Is(err, client.ErrNoServer):
			return fmt.Errorf("%w: %w", driver.ErrIncomplete, err)
		case err != nil:
			return err
		case scores.Partial:
			return fmt.Errorf("%w: it lacks %q", driver.ErrIncomplete, scores.Missing)
		}
		return q.CheckBest(scores.Instances, workload.TopK)
	})
	return took
}
