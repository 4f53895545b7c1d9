package realtimebench

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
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
func growthRows(other string) (rows []compare.Row) {
	for _, nodes := range []int{1, 3, 8, 16} {
		prepare := func(_ context.Context, b *compare.Bench) (compare.Repetition, error) {
			return eachArm(func(ctx context.Context, arm string) (map[string]float64, error) {
				return measureGrowth(ctx, b, arm, nodes)
			}), nil
		}
		rows = append(rows, fleetRow(fmt.Sprint("growth", nodes), fmt.Sprint("the cost of load on a cluster of ", nodes), other, prepare, growthFigures...))
	}
	return rows
}

func measureGrowth(ctx context.Context, b *compare.Bench, arm string, nodes int) (map[string]float64, error) {
	fleet := b.Fleet()
	fleet.Workers = cmp.Or(b.Workers, min(fleet.Workers, growthWorkers))
	requests := cmp.Or(b.Rate, growthRate) * float64(fleet.Workers)
	a, err := b.StartPacedWithDefaults(ctx, arm, nodes, fleet)
	if err != nil {
		return nil, err
	}
	defer a.Close()
	r := IngestRun{
		PacedArm:  a,
		BatchRate: requests * pacedfleet.RequestBatches,
		QueryRate: cmp.Or(b.Queries, requests),
		Window:    b.WindowLength(),
		Figures:   map[string]float64{},
	}
	b.Stage(arm + ": measure")
	if err := r.whileSettled(ctx, !b.Quick, r.furtherLoad); err != nil {
		return nil, err
	}
	if err := r.lag(ctx); err != nil {
		return nil, err
	}
	b.Inputs = fmt.Sprintf("%d workers; per second %.0f requests, %.2f M block operations and %.0f queries; windows of %v",
		fleet.Workers, requests, r.operationRate/1e6, r.QueryRate, r.Window)
	b.Stage(arm + ": verify")
	return r.Figures, a.Verify(ctx)
}

// furtherLoad plays twice the load between two half windows of the load, so that a drift of the machine cancels.
func (r *IngestRun) furtherLoad(ctx context.Context) error {
	single := make([]float64, len(r.Nodes))
	var cores [3]float64 // by factor
	var a asker
	operations := r.Fleet.Published().Operations
	for _, factor := range []int{1, 2, 2, 1} {
		scaled := *r
		scaled.BatchRate *= float64(factor)
		scaled.QueryRate *= float64(factor)
		used, err := harness.UsageOf(r.Nodes, func() error {
			err := pacedfleet.Play(ctx, r.Window/2, scaled.batches(), a.task(ctx, &scaled))
			return cmp.Or(a.Wait(), err)
		})
		if err != nil {
			return err
		}
		cores[factor] += used.CPU.Seconds() / r.Window.Seconds() // not the wall time, so that falling behind saves nothing
		if factor == 1 {
			for i, cpu := range used.Each {
				single[i] += cpu.Seconds() / r.Window.Seconds()
			}
		}
	}
	if a.complete == 0 {
		return fmt.Errorf("%w: none of %d queries got complete scores", bench.ErrCluster, a.sent)
	}
	r.operationRate = float64(r.Fleet.Published().Operations-operations) / 3 / r.Window.Seconds()
	r.Figures["cores"] = cores[1]
	r.Figures["busiest"] = slices.Max(single)
	r.Figures["doubled"] = cores[2]
	r.Figures["further"] = 1e3 * (cores[2] - cores[1]) * pacedfleet.RequestBatches / r.BatchRate
	r.Figures["failed"] = 100 * float64(a.sent-a.complete) / float64(a.sent)
	return nil
}
