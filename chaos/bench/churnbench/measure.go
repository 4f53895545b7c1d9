// Package churnbench measures a node's memory overhead under stores that are evicted at once.
package churnbench

import (
	"context"
	"fmt"
	"math/rand/v2"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
)

// Config configures Measure.
type Config struct {
	Command    []string // starts kvcluster: the words before "serve"
	Cores      int      // the node's GOMAXPROCS; this machine need not have them
	Operations int      // blocks stored or removed
}

const (
	churnWorkers = 48
	churnPrompt  = 500 // blocks
	// churnRounds is how many prompts each engine sends before the node must catch up. It bounds
	// the backlog, which has a budget of its own.
	churnRounds = 20
)

// Measure reports the peak RSS of a node whose engines evict every prompt at once, so that
// all of its memory is overhead.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	return bench.Result(ctx, func(s *bench.Scenario) *report.Report {
		bench.Require(c.Cores > 0 && c.Operations > 0, bench.ErrJob, "%d cores and %d operations, expected at least 1 of each", c.Cores, c.Operations)
		node := driver.Start(s, driver.Config{Command: c.Command, Env: []string{fmt.Sprint("GOMAXPROCS=", c.Cores), "KVCLUSTER_FIXED_THREADS=true"}}, 1)
		engines := node.OpenTape(workload.BlankTape(churnWorkers, 1))
		engines.AwaitActive()
		random, done := rand.New(rand.NewPCG(1, 2)), 0
		for ; done < c.Operations; done += churnRounds * churnWorkers * 2 * churnPrompt {
			s.Stage("%d of %d block operations, peak RSS %.0f MiB", done, c.Operations, node.PeakRSS()/(1<<20))
			churn(engines, random)
		}
		row := report.Series{
			Row:    report.Row{Name: "churn", Title: "an index that stays empty", Measures: []report.Measure{{Key: "rss", Title: "peak RSS", Unit: "MiB", Scale: 1 << 20, AtLeast: 400 << 20}}},
			Inputs: fmt.Sprintf("GOMAXPROCS=%d, %d workers, %d block operations", c.Cores, churnWorkers, done),
		}
		row.Add(report.Figures{"rss": node.PeakRSS()})
		result := report.New("churn", "", false, 1)
		result.Add(row)
		return result
	})
}

// churn has every engine store and evict random prompts, and waits until the node has read them.
func churn(engines *driver.Recording, random *rand.Rand) {
	for w := range churnWorkers {
		for range churnRounds {
			hashes, tokens := workload.RandomBlocks(random, churnPrompt, 1)
			engines.Send(w, workload.StoredEvent(hashes, nil, tokens))
			engines.Send(w, workload.RemovedEvent(workload.AppendReversed(nil, hashes)))
		}
	}
	marker := engines.CatchUp()
	for w := range churnWorkers {
		engines.Send(w, workload.RemovedEvent([]uint64{uint64(marker.Tokens[0])}))
	}
}
