// Package releasebench compares ingest CPU, query CPU and query latency with those of another
// kvcluster binary.
//
// The row models also compares each kind of model (kinds.go) and each dialect (dialects.go) with a plain model
// on the same binary. For each size of cluster and fleet:
//
//  1. A reference cluster gets a plain fleet. Each kind gets a cluster of each binary. All have default settings.
//     Caches fill until they evict, and a cluster of several nodes stripes the system prompt's partition.
//  2. Groups of 100 workers serve requests without pauses. That gives the CPU per block operation.
//  3. Five workers serve a conversation of a fixed length, which gives 15 prompts of the same lengths in all fleets.
//     One client sends them to the nodes in turn, one at a time. Afterwards it checks every worker's score in
//     every response that is not partial.
//
// The runs of the reference, this binary and the baseline are interleaved, and their idle CPU is subtracted.
// The kind full differs from the reference only by noise.
//
// A query is compared with the plain query that has the same form of request and lists as many workers. Dialects
// that list all workers differ in their bytes per worker. For those, the plain cost is scaled to the same bytes,
// along the line through the plain queries with and without top_k.
//
// The row queries (queries.go) loads fleets in the same way, and compares each size with the smallest. Its default
// client is that of the routers, with eight queries at a time.
package releasebench

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/peerbench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
)

// Config configures Measure. Only modelsRow and queriesRow need no baseline, and only they do not run by default.
type Config struct {
	compare.Config
	Models Models
}

// armClient is compare.ArmOne, queried through client.Query.
const armClient = "client"

// prepareRow returns the function that measures an arm.
type prepareRow func(*compare.Bench) measureArm

type measureArm func(s *bench.Scenario, arm string) float64

// releaseRow compares some arms with the baseline. Each ratio pairs the runs of one repetition.
func releaseRow(name, title, unit string, prepare prepareRow, moreArms ...string) compare.Row {
	ours := append([]string{compare.ArmOne}, moreArms...)
	row := compare.Row{Row: report.Row{Name: name, Title: title}, Arms: append([]string{compare.ArmRelease}, ours...)}
	for _, arm := range row.Arms {
		row.Measures = append(row.Measures, report.Measure{Key: arm, Title: arm, Unit: unit})
		if arm != compare.ArmRelease {
			row.Measures = append(row.Measures, report.Measure{Key: arm + ".ratio", Title: arm + " over " + compare.ArmRelease, Unit: "x", AtLeast: 1.05, Aim: 0.8})
		}
	}
	row.Prepare = func(b *compare.Bench) compare.Repetition {
		measure := prepare(b)
		return func(s *bench.Scenario, arms []string) report.Figures {
			figures := report.Figures{}
			for _, arm := range arms {
				s.Part(arm, func(s *bench.Scenario) { figures[arm] = measure(s, arm) })
			}
			for _, arm := range ours {
				figures[arm+".ratio"] = figures[arm] / figures[compare.ArmRelease]
			}
			return figures
		}
	}
	return row
}

func releaseRows() []compare.Row {
	work := new(workload.Work) // of the query rows
	return []compare.Row{
		releaseRow("ingest2000", "CPU per block operation, saturated ingest from 2,000 workers", "ns", fleetCost((*compare.Bench).Fleet, saturatedFleet(2))),
		releaseRow("ingest-full", "CPU per block operation, saturated ingest of a plain model's long prompts", "ns", busyFleetCost(pacedfleet.StateGroup{})),
		releaseRow("ingest-window-all", "the same for a window that retains every block", "ns", busyFleetCost(pacedfleet.WindowAll)),
		releaseRow("query2000", "CPU per query through the Go client, one node with 2,000 workers", "us", fleetCost((*compare.Bench).Fleet, fleetQueries)),
		releaseRow("block16", "CPU per block operation, saturated ingest, block size 16", "ns", ingestCost(16, 3000, 65_536)),
		releaseRow("page1", "CPU per block operation, saturated ingest, page size 1", "ns", ingestCost(1, 350, 131_072)),
		releaseRow("query1", "CPU per query, one node, as JSON and through the Go client", "us", queryCost(work, 1, queryTarget.cpu), armClient),
		releaseRow("query8", "CPU per JSON query, summed over eight nodes", "us", queryCost(work, 8, queryTarget.cpu)),
		releaseRow("lone3", "median latency of a lone JSON query, three nodes", "us", queryCost(work, 3, queryTarget.loneLatency)),
	}
}

// Measure compares this program with another kvcluster binary in interleaved runs. A response that differs from the
// reference model is an error. If rows fail, the report has the others.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	return c.Run(ctx, "release", func(b *compare.Bench) {
		rows := releaseRows()
		models, queries := slices.Contains(c.Only, modelsRow), slices.Contains(c.Only, queriesRow)
		bench.Check(bench.Among("row", append(compare.Names(rows), modelsRow, queriesRow), c.Only...))
		needsBaseline := slices.ContainsFunc(rows, func(r compare.Row) bool { return bench.Selects(c.Only, r.Name) })
		bench.Require(c.Baseline != nil || !needsBaseline, bench.ErrJob,
			"only the rows %s and %s run without a baseline; name another kvcluster binary with --baseline", modelsRow, queriesRow)
		bench.Check(c.Models.validate(queries))
		bench.Check(c.Models.validate(queries && !models))
		b.Measure(rows)
		if models {
			measureModels(b, c.Models)
		}
		if queries {
			measureQueries(b, c.Models)
		}
	})
}

// ingestCost runs the peer comparison's saturated ingest, with a fresh process for every run.
func ingestCost(blockSize, requests, capacity int) prepareRow {
	return func(b *compare.Bench) measureArm {
		repetition := peerbench.Prefill(b, blockSize, b.Size(requests, 10), capacity, 0)
		return func(s *bench.Scenario, arm string) float64 { return 1e3 / repetition(s, []string{arm})[arm+".rate"] }
	}
}

// prepareArm returns the function that measures a loaded node.
type prepareArm func(*compare.Bench, *compare.Paced) func() float64

// fleetCost loads one node of each program from a fleet.
func fleetCost(fleet func(*compare.Bench) pacedfleet.Config, prepare prepareArm) prepareRow {
	return func(b *compare.Bench) measureArm {
		measures := map[string]func() float64{}
		for _, arm := range []string{compare.ArmOne, compare.ArmRelease} {
			measures[arm] = prepare(b, b.StartPaced(b.Scenario, arm, b.Pinned(arm), 1, fleet(b)))
			measures[arm]() // a warm-up
		}
		return func(_ *bench.Scenario, arm string) float64 { return measures[arm]() }
	}
}

// busyFleetCost has few workers and short answers, so that the blocks cost more than the batches.
func busyFleetCost(group pacedfleet.StateGroup) prepareRow {
	return fleetCost(func(b *compare.Bench) pacedfleet.Config {
		return pacedfleet.Config{Workers: 24, PromptBlocks: b.Size(850, 64), Capacity: b.Size(3000, 256), Batches: 5, Engine: pacedfleet.Engine{Group: group}}
	}, saturatedFleet(16))
}

// saturatedFleet plays that many requests of each worker without pauses, and returns nanoseconds per block operation.
func saturatedFleet(requests int) prepareArm {
	return func(b *compare.Bench, a *compare.Paced) func() float64 {
		batches := requests * a.Batches * a.Workers
		b.Inputs = fmt.Sprintf("%d workers with full caches, %d batches, %d prompts checked", a.Workers, batches, driver.Samples)
		return func() float64 {
			operations := 0
			used := a.Cluster.Measure(func() {
				for range batches {
					operations += a.Step()
				}
				a.CatchUp()
			})
			a.Verify()
			return 1e9 * used.CPU / float64(operations)
		}
	}
}

// fleetQueries sends whole prompts through the Go client, and returns microseconds per query.
func fleetQueries(b *compare.Bench, a *compare.Paced) func() float64 {
	t := queryTarget{Cluster: a.Cluster}
	for _, p := range a.Samples(b.Size(1000, 30)) {
		t.queries = append(t.queries, workload.Query{Tokens: p.Tokens, Want: a.Scores(p)})
	}
	b.Inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked", a.Workers, len(t.queries), workload.TopK)
	return t.cpu
}
