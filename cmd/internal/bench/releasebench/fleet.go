package releasebench

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// prepareArm returns the function that measures a loaded node.
type prepareArm func(*releaseBench, *compare.PacedArm) func(context.Context) (float64, error)

// busyRequests is the requests of each worker of busyFleet in one measurement.
const busyRequests = 16

// busyFleet has few workers and short answers, so that the blocks cost more than the batches.
func busyFleet(group pacedfleet.StateGroup) func(*releaseBench) pacedfleet.Config {
	return func(b *releaseBench) pacedfleet.Config {
		return pacedfleet.Config{Workers: 24, PromptBlocks: b.Size(850, 64), Capacity: b.Size(3000, 256), Batches: 5, Engine: pacedfleet.Engine{Group: group}}
	}
}

// fleetCost loads one node of each program from a fleet, and interleaves their measurements.
func fleetCost(fleet func(*releaseBench) pacedfleet.Config, prepare prepareArm) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error {
		measures := map[string]func(context.Context) (float64, error){}
		for _, arm := range []string{compare.ArmOne, compare.ArmRelease} {
			a, err := b.StartPaced(ctx, arm, 1, fleet(b))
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

// saturatedFleet plays that many requests of each worker without pauses, and returns nanoseconds per block operation.
func saturatedFleet(requests int) prepareArm {
	return func(b *releaseBench, a *compare.PacedArm) func(context.Context) (float64, error) {
		batches := requests * a.Fleet.Batches * a.Fleet.Workers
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
}

// fleetQueries sends whole prompts through the Go client, and returns microseconds per query.
func fleetQueries(b *releaseBench, a *compare.PacedArm) func(context.Context) (float64, error) {
	t := &queryTarget{nodes: a.Nodes}
	for _, p := range a.Fleet.Samples(b.Size(1000, 30)) {
		t.queries = append(t.queries, workload.Query{Tokens: p.Tokens, Want: a.Fleet.Scores(p)})
	}
	b.Inputs = fmt.Sprintf("%d workers, %d prompts with top_k %d, all checked", a.Fleet.Workers, len(t.queries), workload.TopK)
	return func(ctx context.Context) (float64, error) { return queryCPU(ctx, t) }
}
