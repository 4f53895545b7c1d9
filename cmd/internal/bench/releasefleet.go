package bench

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

// fleetCost fills one node of each program from a large fleet, and measures both in turn.
func fleetCost(prepare func(*releaseBench, *pacedArm) func(context.Context) (float64, error)) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error {
		measures := map[string]func(context.Context) (float64, error){}
		for _, arm := range []string{armOne, armRelease} {
			a, err := b.startPaced(ctx, arm, 1, b.fleet())
			if err != nil {
				return fmt.Errorf("%s: %w", arm, err)
			}
			defer a.close()
			measures[arm] = prepare(b, a)
			if _, err := measures[arm](ctx); err != nil { // a warm-up
				return fmt.Errorf("%s: %w", arm, err)
			}
		}
		return repeat(func(arm string) (float64, error) { return measures[arm](ctx) })
	}
}

// saturatedFleet plays the real-time traffic without pauses, and returns nanoseconds per block operation.
func saturatedFleet(b *releaseBench, a *pacedArm) func(context.Context) (float64, error) {
	batches := 2 * pacedfleet.RequestBatches * a.fleet.Workers
	b.inputs = fmt.Sprintf("%d workers with full caches, %d batches, %d prompts checked", a.fleet.Workers, batches, pacedSamples)
	return func(ctx context.Context) (float64, error) {
		operations := 0
		used, err := a.cpuOf(func() error {
			for range batches {
				operations += a.fleet.Step()
			}
			return a.catchUp(ctx)
		})
		if err != nil {
			return 0, err
		}
		return float64(used.Nanoseconds()) / float64(operations), a.verify(ctx)
	}
}

// fleetQueries sends whole prompts through the Go client, and returns microseconds per query.
func fleetQueries(b *releaseBench, a *pacedArm) func(context.Context) (float64, error) {
	t := &queryTarget{nodes: a.nodes}
	for _, p := range a.fleet.Samples(b.size(1000, 30)) {
		t.queries = append(t.queries, clusterQuery{tokens: p.Tokens, want: p.Scores(a.fleet.Workers)})
	}
	b.inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked", a.fleet.Workers, len(t.queries), releaseTopK)
	return func(ctx context.Context) (float64, error) { return queryCPU(ctx, t) }
}
