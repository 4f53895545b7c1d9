// Package realtimebench plays a large fleet in real time. It measures the CPU, memory, lag and query
// latency of nodes, and the CPU of the proxy and the picker.
//
// The loop is open: the generator sends what is due every millisecond, and reports its own CPU and lateness.
// Every run has fresh nodes and full caches, and eight nodes are measured once they are balanced.
//
//  1. The first window has only events. It gives the RSS per block, and the ingest CPU until the nodes have caught up.
//     RSS per held block is the growth of anonymous resident memory, so it includes both replicas.
//  2. The second window adds whole-prompt queries with top_k 8. The CPU that they add is the CPU per query. The whole RSS follows it.
//  3. The third adds 23 one-block markers per second. A marker's lag ends with the first response that shows it.
//  4. The number of held blocks, and all scores of 60 cached, partly evicted and evicted prompts, must be exact.
//
// In the served rows, all processes have default settings, and queries go through Dynamo's request plane and list every
// worker. A cluster's CPU and memory include its query server.
//
// The reference rows play the loads at which NVIDIA has measured Dynamo's indexer, in the same way as the served rows, or
// in vLLM's format with the routers' client. They lower the rates of events and queries alike until the node and the fleet keep up,
// and report that part of the load.
//
// In the routing rows, every worker has its own HTTP address, responds at once and publishes nothing. A fresh
// router with one core gets completions of 2,048 tokens, one at a time, and its idle CPU is subtracted.
package realtimebench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// The default load is a quarter of the reference fleet's, which two cores can both play and index.
const defaultRate = 0.25

func windowOf(b *compare.Bench) time.Duration {
	return cmp.Or(b.Window, 5*time.Second/time.Duration(b.Size(1, 10)))
}

// figure is a measure that each arm has. Its targets apply to the ratio of the arms.
type figure struct {
	key, title, unit string
	must, aim        float64
	noRatio          bool
}

// fleetRow returns a row of kvcluster beside another arm, or alone if that is "".
func fleetRow(name, title, other string, prepare func(*compare.Bench) compare.Repetition, figures ...figure) compare.Row {
	row := compare.Row{Row: report.Row{Name: name, Title: title}, Arms: []string{compare.ArmOne}, Peer: other, Prepare: prepare}
	if other != "" {
		row.Arms = append(row.Arms, other)
	}
	for _, f := range figures {
		measures := compare.Measures(compare.ArmOne, other, f.key, f.title, f.unit, false, f.must, f.aim)
		switch {
		case other == "":
			measures = measures[:1]
		case f.noRatio:
			measures = measures[:2]
		}
		if f.noRatio {
			measures[0].AtLeast, measures[0].Aim = f.must, f.aim
		}
		row.Measures = append(row.Measures, measures...)
	}
	return row
}

// Rows returns the default rows of kvcluster beside the arm other, or alone if that is "".
func Rows(other string) []compare.Row {
	busiest := figure{key: "busiest", title: "cores of the busiest node, ingest", unit: "cores", must: 0.7, aim: 0.4}
	return []compare.Row{
		fleetRow("one", "real-time ingest and queries, one node", other, pacedIngest(1, pacedfleet.BlockSize), ingestFigures(0.75, 0.5, 1.1)...),
		fleetRow("three", "real-time ingest and queries, three nodes", other, pacedIngest(3, pacedfleet.BlockSize), ingestFigures(0, 0, 1.1)...),
		fleetRow("eight", "real-time ingest and queries, eight nodes", other, pacedIngest(8, pacedfleet.BlockSize), slices.Insert(ingestFigures(0, 0, 1.1), 0, busiest)...),
		fleetRow("page1", "real-time ingest and queries, one node, page size 1", other, pacedIngest(1, 1), ingestFigures(0, 0, 1.1)...),
		fleetRow("idle", "a proxy without requests", other, prepareIdleProxy, figure{key: "cores", title: "CPU", unit: "cores", must: 0.25, aim: 0.1}),
		fleetRow("proxy", "CPU per request of a proxy and its node", other, routedRequests(driver.Proxy), requestFigures...),
		fleetRow("picker", "CPU per request of a picker and its node", other, routedRequests(driver.Picker), requestFigures...),
	}
}

// BesideDynamo returns the rows that `kvbench peer` runs beside Dynamo's standalone and served indexers.
func BesideDynamo() []compare.Row {
	figures := ingestFigures(0.3, 0, 0)
	lag := &figures[slices.IndexFunc(figures, func(f figure) bool { return f.key == "lag50" })]
	lag.must, lag.aim = 1.1, 0.8
	return []compare.Row{
		fleetRow("realtime", "real-time ingest and queries", compare.ArmDynamo, prepareBesideDynamo, figures...),
		servedRow("served16", "in place of the served indexer, block size 16", 16),
		servedRow("served1", "in place of the served indexer, page size 1", 1),
	}
}

// Measure plays a fleet in real time to nodes and routers. With c.Baseline, runs of both
// programs are interleaved. If rows fail, the report has the others.
func Measure(ctx context.Context, c compare.Config) (*report.Report, error) {
	other := ""
	if c.Baseline != nil {
		other = compare.ArmRelease
	}
	rows := Rows(other)
	if len(c.Only) > 0 {
		rows = slices.Concat(rows, referenceRows(other))
	}
	return c.Run(ctx, "realtime", func(b *compare.Bench) {
		bench.Check(bench.Among("row", compare.Names(rows), c.Only...))
		for i, r := range rows {
			if c.OwnFirstBlocks && bench.Selects(c.Only, r.Name) {
				// In the other rows, first blocks would repeat, or every worker needs a score.
				allowed := r.Name == "one" || r.Name == "eight"
				bench.Require(allowed, bench.ErrJob, "row %s has no prompts with their own first blocks; select one or eight with --only", r.Name)
				rows[i].Title += ", prompts with their own first blocks"
			}
		}
		b.Measure(rows)
	})
}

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
func pacedIngest(nodes, pageSize int) func(*compare.Bench) compare.Repetition {
	return func(b *compare.Bench) compare.Repetition {
		return pacedRepetition(b, nodes, withPageSize(b.Fleet(), pageSize), defaultRate, 0)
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
func prepareBesideDynamo(b *compare.Bench) compare.Repetition {
	const (
		// Dynamo has no top_k, so each of its responses lists every worker. At the fleet's query
		// rate, that alone would take more than a core.
		dynamoQueryRate = 20
		// dynamoFiles is the descriptors that Dynamo needs for a worker without a replay endpoint.
		dynamoFiles, spareFiles = 11, 1000
	)
	var files unix.Rlimit
	bench.Check(unix.Getrlimit(unix.RLIMIT_NOFILE, &files))
	fleet := b.Fleet()
	if b.Workers == 0 {
		fleet.Workers = min(fleet.Workers, max(1, (int(min(files.Max, 1<<20))-spareFiles)/dynamoFiles))
	}
	return pacedRepetition(b, 1, fleet, defaultRate, dynamoQueryRate)
}

// pacedRepetition measures each arm with fresh processes and a fresh fleet. The rates are the defaults of a worker's
// requests, and of all queries; 0 = one for each request.
func pacedRepetition(b *compare.Bench, nodes int, fleet pacedfleet.Config, rate, queryRate float64) compare.Repetition {
	return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures {
		requests := cmp.Or(b.Rate, rate) * float64(fleet.Workers)
		r := NewRun(b.StartPaced(s, arm, b.Pinned(arm), nodes, fleet), requests, cmp.Or(b.Queries, queryRate, requests), windowOf(b))
		r.Measure(!b.Quick)
		b.Inputs = fmt.Sprintf("%d workers, %.1f M blocks; per second %.0f batches, %.2f M block operations and %.0f queries; windows of %v; %d prompts checked",
			fleet.Workers, float64(r.Held())/1e6, r.batchRate, r.operationRate/1e6, r.queryRate, r.window, driver.Samples)
		r.Verify()
		return r.Figures
	})
}
