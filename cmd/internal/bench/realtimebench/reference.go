package realtimebench

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/meter"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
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

// referenceRows play the reference loads in Dynamo's format to kvcluster dynamo with its own node.
func referenceRows(other string) (rows []compare.Row) {
	for _, load := range referenceLoads {
		title := fmt.Sprintf("%g M block operations and %g queries per second at block size %d", load.operations/1e6, load.queries, load.pageSize)
		rows = append(rows, fleetRow(fmt.Sprint("reference", load.pageSize), title, other, load.prepare, referenceFigures...))
	}
	return rows
}

func (l referenceLoad) fleet(b *compare.Bench) pacedfleet.Config {
	fleet := b.Fleet()
	fleet.Dynamo = true
	fleet.PageSize = l.pageSize
	fleet.Batches = l.batches
	if !b.Quick {
		stored := int(l.operations / l.queries / 2) // a request evicts as much as it stores
		fleet.PromptBlocks = stored - (l.batches - 1)
		fleet.Capacity = l.capacity
	}
	return fleet
}

func (l referenceLoad) prepare(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
	fleet := l.fleet(b)
	first := map[string]int{} // by arm: a repetition begins with the share that the last one ended with
	return eachArm(func(ctx context.Context, arm string) (map[string]float64, error) {
		a, err := b.StartPacedWithDefaults(ctx, arm, 1, fleet)
		if err != nil {
			return nil, err
		}
		defer a.Close()
		b.Inputs = fmt.Sprintf("%d workers, %.1f M blocks; windows of %v; %d prompts checked",
			fleet.Workers, float64(a.Fleet.Held())/1e6, b.WindowLength(), compare.PacedSamples)
		for ; first[arm] < len(referenceShares); first[arm]++ {
			share := referenceShares[first[arm]]
			b.Stage(fmt.Sprintf("%s: measure %.0f %% of the load", arm, 100*share))
			r := IngestRun{
				PacedArm:  a,
				BatchRate: share * l.queries * float64(l.batches),
				QueryRate: share * l.queries,
				Window:    b.WindowLength(),
				Figures:   map[string]float64{"share": 100 * share},
			}
			keptUp, err := r.keepsUp(ctx)
			if err != nil {
				return nil, err
			}
			if keptUp {
				r.Figures["whole"] = r.Figures["mixed"] / share
				b.Stage(arm + ": verify")
				return r.Figures, a.Verify(ctx)
			}
		}
		return nil, fmt.Errorf("%w: the node kept up with no part of the load; use an idle machine", bench.ErrCluster)
	}), nil
}

// keepsUp plays a window of events and queries. Unless the node or the fleet falls behind, it plays another with markers.
func (r *IngestRun) keepsUp(ctx context.Context) (bool, error) {
	if _, err := r.warmUp(ctx, false); err != nil {
		return false, err
	}
	if err := r.CatchUp(ctx); err != nil {
		return false, err
	}
	if err := r.eventsAndQueries(ctx); err != nil {
		return false, err
	}
	if r.Figures["backlog"] > milliseconds(maxBacklog) || r.Figures["failed"] > maxFailedPercent {
		return false, nil
	}
	err := r.lag(ctx)
	return r.Figures["lag99"] <= milliseconds(maxLag), err
}

// eventsAndQueries counts the CPU until the index has caught up. Its backlog includes the fleet's own delay.
func (r *IngestRun) eventsAndQueries(ctx context.Context) error {
	var a asker
	var backlog time.Duration
	operations := r.Fleet.Published().Operations
	own := meter.ProcessCPU()
	used, err := harness.UsageOf(r.Nodes, func() error {
		began := time.Now()
		err := pacedfleet.Play(ctx, r.Window, r.batches(), a.task(ctx, r))
		if err == nil {
			err = r.awaitLastBatch(ctx)
		}
		backlog = time.Since(began) - r.Window
		return cmp.Or(a.Wait(), err)
	})
	if err != nil {
		return err
	}
	window := r.Window.Seconds()
	r.Figures["operations"] = float64(r.Fleet.Published().Operations-operations) / window / 1e6
	r.Figures["queries"] = float64(a.sent) / window
	r.Figures["mixed"] = used.CPU.Seconds() / window
	r.Figures["generator"] = (meter.ProcessCPU() - own).Seconds() / window
	r.Figures["rss"] = r.RSS("VmRSS") / (1 << 20)
	r.Figures["backlog"] = milliseconds(backlog)
	a.report(r.Figures)
	return nil
}
