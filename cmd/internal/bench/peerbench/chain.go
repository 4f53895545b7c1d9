package peerbench

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/indexbench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// chainRow runs an op list on our translators and tree, and on smg's chain index
// (chaos/oplist/chain), both without sockets.
func chainRow(name string, list oplist.Config) compare.Row {
	measures := slices.Concat(
		compare.Measures(compare.ArmOne, compare.ArmChain, "rate", "block operations", "M/CPU-s", true, 1, 2),
		compare.Measures(compare.ArmOne, compare.ArmChain, "p50", "query p50", "ns", false, 1, 0),
		compare.Measures(compare.ArmOne, compare.ArmChain, "p99", "query p99", "ns", false, 1, 0),
		compare.Measures(compare.ArmOne, compare.ArmChain, "live", "live bytes per held block", "B", false, 1, 0),
	)
	return compare.Row{
		Row:     report.Row{Name: name, Title: "op list beside smg's chain index", Arms: []string{compare.ArmOne, compare.ArmChain}, Measures: measures},
		Prepare: func(_ context.Context, b *compare.Bench) (compare.Repetition, error) { return prepareChain(b, list) },
	}
}

func prepareChain(b *compare.Bench, list oplist.Config) (compare.Repetition, error) {
	requests := indexbench.PublicRequests
	if b.Trace != "" {
		requests = math.MaxInt
	}
	tape := filepath.Join(b.Dir, "oplist")
	want, err := indexbench.WriteTape(b.Trace, b.Size(requests, 200), list, tape)
	if err != nil {
		return nil, err
	}
	b.Inputs = fmt.Sprintf("%s, %d held blocks", list, want.Held)
	spawners := map[string]indexbench.Spawner{
		compare.ArmOne:   indexbench.Command(slices.Concat(b.Ours, []string{"bench", "child"})...),
		compare.ArmChain: indexbench.Command(b.Chain, tape),
	}
	return func(ctx context.Context, arms []string) (map[string]float64, error) {
		figures := map[string]float64{}
		for _, arm := range arms {
			result, err := spawners[arm].Do(ctx, indexbench.Job{Row: indexbench.RowOplist, Arm: arm, Tape: tape})
			if err == nil {
				err = result.Check(want)
			}
			if err != nil {
				return nil, err
			}
			r := result.Run
			figures[arm+".rate"], figures[arm+".live"] = r.PerCPU/1e6, r.BytesHeld.Live
			figures[arm+".p50"], figures[arm+".p99"] = r.QueryNs.P50, r.QueryNs.P99
		}
		return figures, nil
	}, nil
}
