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

// The fleet of the growth rows is small enough for one core to carry eight nodes.
const (
	growthNodes    = 8
	growthWorkers  = 400
	growthCapacity = 4096
)

// growthLoad is a load that one node and a cluster take in turn.
type growthLoad struct {
	name, title string
	rate        float64 // requests per second of one worker
	batches     int     // of a request
	queried     bool    // a router sends a query for each request
}

var growthLoads = []growthLoad{
	{name: "growth-2m", title: "2 M block operations per second in large batches", rate: 3, batches: 1},
	{name: "growth-4m", title: "4 M block operations per second in large batches", rate: 6, batches: 1},
	{name: "growth-chat", title: "25 batches and a query for each request", rate: 1, batches: pacedfleet.RequestBatches, queried: true},
}

var growthFigures = []figure{
	{key: "one.cores", title: "cores of one node", unit: "cores"},
	{key: "eight.cores", title: "cores of eight nodes", unit: "cores"},
	{key: "eight.busiest", title: "cores of the busiest of them", unit: "cores"},
	{key: "factor", title: "one node over that busiest", unit: "x", noRatio: true},
	{key: "one.lag50", title: "publish to visible p50, one node", unit: "ms"},
	{key: "eight.lag50", title: "publish to visible p50, eight nodes", unit: "ms"},
	{key: "eight.lag99", title: "publish to visible p99, eight nodes", unit: "ms"},
}

var growthQueryFigures = []figure{
	{key: "one.query50", title: "query p50, one node", unit: "ms"},
	{key: "eight.query50", title: "query p50, eight nodes", unit: "ms"},
	{key: "eight.failed", title: "failed or marked queries, eight nodes", unit: "%", noRatio: true},
}

// growthRows compare what a load costs one node with what it costs the busiest of eight.
func growthRows(other string) []compare.Row {
	return bench.Map(growthLoads, func(l growthLoad) compare.Row {
		figures := growthFigures
		if l.queried {
			figures = slices.Concat(figures, growthQueryFigures)
		}
		return fleetRow(l.name, "one node and eight: "+l.title, other, l.prepare, figures...)
	})
}

func (l growthLoad) prepare(b *compare.Bench) compare.Repetition {
	var onNodeCore []string
	if !b.Quick {
		onNodeCore = driver.ReserveCore(b.Scenario)
	}
	return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures {
		settings := driver.Config{Command: slices.Concat(onNodeCore, b.Command(arm))}
		all := report.Figures{}
		measure := func(size string, nodes int) {
			s.Part(size, func(s *bench.Scenario) {
				for key, value := range l.measure(b, b.StartPaced(s, arm, settings, nodes, l.fleet(b))) {
					all[size+"."+key] = value
				}
			})
		}
		measure("one", 1)
		measure("eight", growthNodes)
		all["factor"] = all["one.cores"] / all["eight.busiest"]
		return all
	})
}

func (l growthLoad) fleet(b *compare.Bench) pacedfleet.Config {
	fleet := b.Fleet()
	fleet.Workers = cmp.Or(b.Workers, min(fleet.Workers, growthWorkers))
	fleet.Capacity = min(fleet.Capacity, growthCapacity)
	fleet.Batches = l.batches
	return fleet
}

func (l growthLoad) measure(b *compare.Bench, a *compare.Paced) report.Figures {
	requests := cmp.Or(b.Rate, l.rate) * float64(a.Workers)
	r := NewRun(a, requests, b.Queries, windowOf(b))
	if l.queried {
		r.queryRate = cmp.Or(b.Queries, requests)
	}
	r.queryAsRouter()
	r.whileSettled(!b.Quick, func() {
		r.play(load{length: 2 * r.window, events: 1, queries: 1}) // buffers and heaps reach their size
		p := r.play(load{length: r.window, events: 1, queries: 1})
		r.operationRate = p.operations
		r.Figures["cores"] = p.cores
		r.Figures["busiest"] = slices.Max(p.Each) / r.window.Seconds()
		if p.sent > 0 {
			r.setQueryFigures(p)
		}
	})
	r.lag() // a node that saves CPU by falling behind shows here
	b.Inputs = fmt.Sprintf("%d workers; per second %.0f batches, %.2f M block operations and %.0f queries; windows of %v",
		a.Workers, r.batchRate, r.operationRate/1e6, r.queryRate, r.window)
	r.Verify()
	return r.Figures
}
