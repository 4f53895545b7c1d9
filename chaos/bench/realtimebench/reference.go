package realtimebench

import (
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// A node keeps up if it has applied a window's events maxBacklog after its end, and shows 99 % of the markers within maxLag.
const (
	maxBacklog = 250 * time.Millisecond
	maxLag     = time.Second
)

// referenceLoad is a load at which NVIDIA has measured Dynamo's indexer. Every request has one query.
type referenceLoad struct {
	pageSize            int
	operations, queries float64 // per second
	batches             int     // of a request; each has a removal and a store
	capacity            int     // of a worker, in blocks; far below a real cache at page size 1
	// routed plays vLLM's format and the routers' client to a node. Otherwise kvcluster dynamo gets Dynamo's formats.
	routed bool
}

var referenceLoads = []referenceLoad{
	{pageSize: 16, operations: 3.49e6, queries: 1944, batches: pacedfleet.RequestBatches, capacity: 8192},
	{pageSize: 1, operations: 22e6, queries: 780, batches: 8, capacity: 32768}, // about 12,000 events per second
}

// referenceShares are the parts of a load that are tried, until the machine can both play and index one.
var referenceShares = []float64{1, 0.5, 0.33, 0.25, 0.2, 0.15, 0.1}

var referenceFigures = []figure{
	{key: "share", title: "part of the load that was played", unit: "%"},
	{key: "operations", title: "block operations", unit: "M/s", noRatio: true},
	{key: "queries", title: "queries", unit: "1/s", noRatio: true},
	{key: "mixed", title: "cores with queries", unit: "cores", noRatio: true},
	{key: "whole", title: "the same, scaled to the whole load", unit: "cores"},
	{key: "rss", title: "RSS", unit: "MiB"},
	{key: "backlog", title: "time to catch up after the window", unit: "ms", noRatio: true},
	{key: "lag50", title: "publish to visible p50", unit: "ms"},
	{key: "lag99", title: "publish to visible p99", unit: "ms"},
	{key: "query50", title: "query p50", unit: "ms"},
	{key: "query99", title: "query p99", unit: "ms"},
	{key: "failed", title: "failed or marked queries", unit: "%", noRatio: true},
	{key: "generator", title: "generator's CPU", unit: "cores", noRatio: true},
}

// referenceRows play each reference load to kvcluster dynamo with its own node, and to a node with routers.
func referenceRows(other string) (rows []compare.Row) {
	for _, load := range referenceLoads {
		title := fmt.Sprintf("%g M block operations and %g queries per second at block size %d", load.operations/1e6, load.queries, load.pageSize)
		name := fmt.Sprint("reference", load.pageSize)
		rows = append(rows, fleetRow(name, title, other, load.prepare, referenceFigures...))
		load.routed = true
		rows = append(rows, fleetRow(name+"-router", title+", from routers", other, load.prepare, referenceFigures...))
	}
	return rows
}

func (l referenceLoad) fleet(b *compare.Bench) pacedfleet.Config {
	fleet := b.Fleet()
	fleet.Dynamo = !l.routed
	fleet.PageSize = l.pageSize
	fleet.Batches = l.batches
	if !b.Quick {
		stored := int(l.operations / l.queries / 2) // a request evicts as much as it stores
		fleet.PromptBlocks = stored - (l.batches - 1)
		fleet.Capacity = l.capacity
	}
	return fleet
}

func (l referenceLoad) prepare(b *compare.Bench) compare.Repetition {
	first := map[string]int{} // by arm: a repetition begins with the share that the last one ended with
	return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures {
		a := b.StartPaced(s, arm, b.Defaults(arm), 1, l.fleet(b))
		b.Inputs = fmt.Sprintf("%d workers, %.1f M blocks; windows of %v; %d prompts checked", a.Workers, float64(a.Held())/1e6, windowOf(b), driver.Samples)
		for ; ; first[arm]++ {
			bench.Require(first[arm] < len(referenceShares), bench.ErrCluster, "the node kept up with no part of the load; use an idle machine")
			share := referenceShares[first[arm]]
			r := NewRun(a, share*l.queries, share*l.queries, windowOf(b))
			if l.routed {
				r.queryAsRouter()
			}
			s.Stage("measure %.0f %% of the load", 100*share)
			if r.keepsUp() {
				r.Figures["share"] = 100 * share
				r.Figures["whole"] = r.Figures["mixed"] / share
				r.Verify()
				return r.Figures
			}
		}
	})
}

// keepsUp plays a window of events and queries. Unless the node or the fleet falls behind, it plays another with markers.
func (r *Run) keepsUp() bool {
	r.warmUp(false)
	r.CatchUp()
	f, p := r.Figures, r.play(load{length: r.window, events: 1, queries: 1, catchUp: true})
	f["operations"] = p.operations / 1e6
	f["queries"] = float64(p.sent) / r.window.Seconds()
	f["mixed"] = p.cores
	f["generator"] = p.generator
	f["rss"] = r.Cluster.Memory("VmRSS") / (1 << 20)
	f["backlog"] = milliseconds(p.overrun + p.backlog)
	r.setQueryFigures(p)
	if f["backlog"] > milliseconds(maxBacklog) || f["failed"] > maxFailedPercent {
		return false
	}
	r.lag()
	return f["lag99"] <= milliseconds(maxLag)
}
