package realtimebench

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// The growth rows play a tenth of the reference fleet's load, so that two cores carry twice as much on 16 nodes.
const (
	growthWorkers = 400
	growthRate    = 0.5
)

var growthFigures = []figure{
	{key: "cores", title: "cores at the load", unit: "cores"},
	{key: "busiest", title: "the same, busiest node", unit: "cores"},
	{key: "doubled", title: "cores at twice the load", unit: "cores"},
	{key: "further", title: "CPU per further request", unit: "ms"},
	{key: "lag50", title: "publish to visible p50", unit: "ms"},
	{key: "lag99", title: "publish to visible p99", unit: "ms"},
	{key: "failed", title: "failed or marked queries", unit: "%", noRatio: true},
}

// growthRows measure what one load, and further load, cost on clusters of several sizes.
func growthRows(other string) []compare.Row {
	return bench.Map([]int{1, 3, 8, 16}, func(nodes int) compare.Row {
		prepare := func(b *compare.Bench) compare.Repetition {
			return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures { return measureGrowth(s, b, arm, nodes) })
		}
		return fleetRow(fmt.Sprint("growth", nodes), fmt.Sprint("the cost of load on a cluster of ", nodes), other, prepare, growthFigures...)
	})
}

func measureGrowth(s *bench.Scenario, b *compare.Bench, arm string, nodes int) report.Figures {
	fleet := b.Fleet()
	fleet.Workers = cmp.Or(b.Workers, min(fleet.Workers, growthWorkers))
	requests := cmp.Or(b.Rate, growthRate) * float64(fleet.Workers)
	r := NewRun(b.StartPaced(s, arm, b.Defaults(arm), nodes, fleet), requests, cmp.Or(b.Queries, requests), windowOf(b))
	r.whileSettled(!b.Quick, r.furtherLoad)
	r.lag()
	b.Inputs = fmt.Sprintf("%d workers; per second %.0f requests, %.2f M block operations and %.0f queries; windows of %v",
		fleet.Workers, requests, r.operationRate/1e6, r.queryRate, r.window)
	r.Verify()
	return r.Figures
}

// furtherLoad plays twice the load between two half windows of the load, so that a drift of the machine cancels.
func (r *Run) furtherLoad() {
	var used [3]driver.Usage // by factor
	var sent, complete int
	r.operationRate = 0
	for _, factor := range []int{1, 2, 2, 1} {
		p := r.play(load{length: r.window / 2, events: float64(factor), queries: float64(factor)})
		used[factor].Add(p.Usage)
		sent, complete = sent+p.sent, complete+p.queries.Complete()
		r.operationRate += p.operations / 6
	}
	bench.Require(complete > 0, bench.ErrCluster, "none of %d queries got complete scores", sent)
	f, window := r.Figures, r.window.Seconds() // not the wall time, so that falling behind saves nothing
	f["cores"] = used[1].CPU / window
	f["busiest"] = slices.Max(used[1].Each) / window
	f["doubled"] = used[2].CPU / window
	f["further"] = 1e3 * (f["doubled"] - f["cores"]) * pacedfleet.RequestBatches / r.batchRate
	f["failed"] = 100 * float64(sent-complete) / float64(sent)
}
