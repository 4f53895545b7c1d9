// Package scalebench measures how CPU grows with the number of nodes. The nodes' clocks are slowed (package slowclock),
// so that two cores show what many nodes with whole cores would spend.
//
// Each size has one cluster with a key and one thread per node, and a fleet in NVIDIA's mix of events and queries.
// The routers' client sends the queries. A cluster starts and settles, by default in real time. Its clocks then run slowly during its
// own windows, and stand still during those of the others. To a cluster, its windows are therefore one steady load.
// A window is played again if the fleet was late, or the shard map changed in it or just before. The report counts those.
//
// The workloads below a system prompt follow each other in the same clusters, because they stripe the same partition.
// After each, all scores of the latest prompts must be exact.
//
// The busiest node is the one with the most CPU over all windows. The busiest of each single window would mostly show
// which node happened to get long prompts. The "all windows" figures also include work that comes once a second.
//
// The row check gives real and slowed nodes the same apparent load.
package scalebench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/internal/slowclock"
)

const (
	capacity = 4096 // blocks of a worker
	checkRow = "check"
	// checkQueries is a load per second that three real nodes and their fleet can take on two cores.
	checkQueries = 400
)

// Config configures the benchmark. Of compare.FleetLoad, Queries is per second of the nodes' time, Window is real
// time, and Rate has no meaning.
type Config struct {
	compare.Config
	Slowed    string // the kvcluster that slowclock.Build has built
	Slow      int    // the factor on the clocks
	StartSlow int    // the same until the cluster has settled
	Nodes     []int  // the first size is the one that the others are compared with
	Seed      uint64
	Warm      time.Duration // real time of load before the first window of a workload
	Profiles  string        // a directory for CPU profiles; "" = none
}

func (c *Config) workers() int { return cmp.Or(c.Workers, c.Size(1000, 24)) }

func (c *Config) validate() error {
	rows := append(bench.Map(workloads, func(w traffic) string { return w.name }), checkRow)
	return errors.Join(
		bench.Among("row", rows, c.Only...),
		bench.Within("--slow", 2, slowclock.MaxFactor, c.Slow),
		bench.Within("--start-slow", 1, c.Slow, c.StartSlow),
		bench.Within("the number of sizes in --nodes", 1, 10, len(c.Nodes)),
		errors.Join(bench.Map(c.Nodes, func(n int) error { return bench.Within("--nodes", 1, 64, n) })...),
		bench.Within("--queries", 1, 100_000, c.Queries),
		bench.Within("--window", 100*time.Millisecond, time.Hour, c.Window),
		bench.Within("--warm", 100*time.Millisecond, time.Hour, c.Warm),
	)
}

// Measure runs the selected rows. If some fail, the report has the others.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	return c.Run(ctx, "scale", func(b *compare.Bench) {
		for _, own := range []bool{false, true} {
			selected := slices.DeleteFunc(slices.Clone(workloads), func(w traffic) bool {
				return w.ownFirstBlocks != own || !bench.Selects(c.Only, w.name)
			})
			if len(selected) > 0 {
				sizes := bench.Map(c.Nodes, func(nodes int) shape { return shape{nodes, c.Slow} })
				b.Attempt("sizes", func(b *compare.Bench) { c.play(b, sizes, selected, addGrowth) })
			}
		}
		if bench.Selects(c.Only, checkRow) {
			check, w := c, workloads[0]
			check.Queries = checkQueries
			check.Profiles = ""
			w.name = checkRow
			shapes := []shape{{1, 1}, {1, c.Slow}, {3, 1}, {3, c.Slow}}
			b.Attempt(checkRow, func(b *compare.Bench) { check.play(b, shapes, []traffic{w}, addCheck) })
		}
	})
}

// play measures some workloads in one cluster of each shape. addRatios compares the arms of a row.
func (c *Config) play(b *compare.Bench, shapes []shape, selected []traffic, addRatios func(*report.Series, []result)) {
	arms := make([]*arm, len(shapes))
	b.Each(len(arms), len(arms), func(i int) {
		a := startArm(b.Scenario, c, shapes[i], selected[0].ownFirstBlocks)
		a.fill(selected[0])
		a.settle()
		a.running(func() {})
		arms[i] = a
	})
	eachRunning := func(steps func(*arm)) {
		b.Each(len(arms), len(arms), func(i int) { arms[i].running(func() { steps(arms[i]) }) })
	}
	for n, w := range selected {
		if n > 0 {
			eachRunning(func(a *arm) { a.fill(w) })
		}
		b.Stage("%s: warm up", w.name)
		eachRunning((*arm).warmUp)

		b.Stage("%s: measure", w.name)
		results := c.interleave(arms)
		series := report.Series{Row: report.Row{Name: w.name, Title: w.title}, Repeat: c.Repeat, Inputs: c.describe(results[0])}
		addRatios(&series, results)
		for _, r := range results {
			r.addTo(&series)
		}
		if c.Profiles != "" {
			eachRunning(func(a *arm) { a.profile(filepath.Join(c.Profiles, w.name, strconv.Itoa(a.nodes))) })
		}
		b.Stage("%s: verify", w.name)
		eachRunning((*arm).verify)
		b.Report.Add(series)
	}
}

// interleave measures the windows of one workload.
func (c *Config) interleave(arms []*arm) []result {
	results := make([]result, len(arms))
	for _, a := range bench.Interleave(c.Repeat, arms) {
		a.measureAtRest(&results[slices.Index(arms, a)])
	}
	for i, a := range arms {
		results[i].shape = a.shape
		results[i].memory = a.Cluster.Memory("RssAnon")
		results[i].imbalance = report.MostOverMean(a.Cluster.Held())
	}
	return results
}

func (c *Config) describe(r result) string {
	operations := report.Sum(r.each(func(w window) float64 { return w.operations }))
	queries := report.Sum(r.each(func(w window) float64 { return w.queries }))
	return fmt.Sprintf("%d workers, seed %d; per apparent second %.0f queries and %.2f M block operations; clocks %d times slower; windows of %v",
		c.workers(), c.Seed, c.Queries, c.Queries*operations/queries/1e6, c.Slow, c.Window)
}
