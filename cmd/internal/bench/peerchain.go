package bench

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/oplist"
)

// chainRow runs an op list on our translators and tree, and on smg's chain index
// (chaos/oplist/chain), both without sockets.
func chainRow(name string, list oplist.Config) peerRow {
	measures := slices.Concat(
		compared(armOne, armChain, "rate", "block operations", "M/CPU-s", true, 1, 2),
		compared(armOne, armChain, "p50", "query p50", "ns", false, 1, 0),
		compared(armOne, armChain, "p99", "query p99", "ns", false, 1, 0),
		compared(armOne, armChain, "live", "live bytes per held block", "B", false, 1, 0),
	)
	return peerRow{
		Row{Name: name, Title: "op list beside smg's chain index", Arms: []string{armOne, armChain}, Measures: measures},
		func(_ context.Context, b *peerBench) (peerRepetition, error) { return b.prepareChain(list) },
	}
}

func (b *peerBench) prepareChain(list oplist.Config) (peerRepetition, error) {
	requests := publicRequests
	if b.Trace != "" {
		requests = math.MaxInt
	}
	tape := filepath.Join(b.dir, "oplist")
	want, err := writeTape(b.Trace, b.size(requests, 200), list, tape)
	if err != nil {
		return nil, err
	}
	b.inputs = fmt.Sprintf("%s, %d held blocks", list, want.Held)
	spawners := map[string]Spawner{
		armOne:   command(slices.Concat(b.Ours, []string{"bench", "child"})...),
		armChain: command(b.Chain, tape),
	}
	return func(ctx context.Context, arms []string) (map[string]float64, error) {
		figures := map[string]float64{}
		for _, arm := range arms {
			result, err := spawners[arm].do(ctx, Job{Row: rowOplist, Arm: arm, Tape: tape})
			if err == nil {
				err = result.check(want)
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
