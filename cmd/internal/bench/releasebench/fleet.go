package releasebench

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// fleetCost loads one node of each program from a large fleet, and interleaves their measurements.
func fleetCost(prepare func(*releaseBench, *compare.PacedArm) func(context.Context) (float64, error)) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error {
		measures := map[string]func(context.Context) (float64, error){}
		for _, arm := range []string{compare.ArmOne, compare.ArmRelease} {
			a, err := b.StartPaced(ctx, arm, 1, b.Fleet())
			if err != nil {
				return fmt.Errorf("%s: %w", arm, err)
			}
			defer a.Close()
			measures[arm] = prepare(b, a)
			if _, err := measures[arm](ctx); err != nil { // a warm-up
				return fmt.Errorf("%s: %w", arm, err)
			}
		}
		return repeat(func(arm string) (float64, error) { return measures[arm](ctx) })
	}
}

// saturatedFleet plays the real-time traffic without pauses, and returns nanoseconds per block operation.
func saturatedFleet(b *releaseBench, a *compare.PacedArm) func(context.Context) (float64, error) {
	batches := 2 * pacedfleet.RequestBatches * a.Fleet.Workers
	b.Inputs = fmt.Sprintf("%d workers with full caches, %d batches, %d prompts checked", a.Fleet.Workers, batches, compare.PacedSamples)
	return func(ctx context.Context) (float64, error) {
		operations := 0
		used, err := a.CPUOf(func() error {
			for range batches {
				operations += a.Fleet.Step()
			}
			return a.CatchUp(ctx)
		})
		if err != nil {
			return 0, err
		}
		return float64(used.Nanoseconds()) / float64(operations), a.Verify(ctx)
	}
}

// fleetQueries sends whole prompts through the Go client, and returns microseconds per query.
func fleetQueries(b *releaseBench, a *compare.PacedArm) func(context.Context) (float64, error) {
	t := &queryTarget{nodes: a.Nodes}
	for _, p := range a.Fleet.Samples(b.Size(1000, 30)) {
		t.queries = append(t.queries, workload.Query{Tokens: p.Tokens, Want: p.Scores(a.Fleet.Workers)})
	}
	b.Inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked", a.Fleet.Workers, len(t.queries), workload.TopK)
	return func(ctx context.Context) (float64, error) { return queryCPU(ctx, t) }
}
