package churnbench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// Config configures Measure.
type Config struct {
	Command    []string // starts kvcluster: the words before "serve"
	Cores      int      // the node's GOMAXPROCS; this machine need not have them
	Operations int      // blocks stored or removed
	Progress   func(string)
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
	if c.Cores < 1 || c.Operations < 1 {
		return nil, fmt.Errorf("%w: %d cores and %d operations, want at least 1 of each", bench.ErrJob, c.Cores, c.Operations)
	}
	dir, err := os.MkdirTemp("", "kvcluster-churn-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	command := slices.Concat([]string{"env", fmt.Sprint("GOMAXPROCS=", c.Cores), "KVCLUSTER_FIXED_THREADS=true"}, c.Command)
	a, err := (&compare.Bench{Config: compare.Config{Ours: command}, Dir: dir}).Start(ctx, compare.ArmOne, workload.BlankTape(churnWorkers, 1))
	if err != nil {
		return nil, err
	}
	defer a.Stop()
	r, done := rand.New(rand.NewPCG(1, 2)), 0
	for ; done < c.Operations; done += churnRounds * churnWorkers * 2 * churnPrompt {
		c.Progress(fmt.Sprintf("%d of %d block operations, peak RSS %.0f MiB", done, c.Operations, a.PeakRSS()/(1<<20)))
		if err := churn(ctx, a, r); err != nil {
			return nil, err
		}
	}
	row := report.Series{
		Row:    report.Row{Name: "churn", Title: "an index that stays empty", Measures: []report.Measure{{Key: "rss", Title: "peak RSS", Unit: "MiB", Scale: 1 << 20, AtLeast: 400 << 20}}},
		Inputs: fmt.Sprintf("GOMAXPROCS=%d, %d workers, %d block operations", c.Cores, churnWorkers, done),
		Repeat: 1, Figures: map[string][]float64{"rss": {a.PeakRSS()}},
	}
	result := &report.Report{Name: "churn", Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Generated: true, Repeat: 1, Rows: []report.RowReport{row.Report()}}
	return result, a.Nodes[0].Alive()
}

// churn has every engine store and evict random prompts, and waits until the node has read them.
func churn(ctx context.Context, a *compare.Arm, r *rand.Rand) error {
	marker := a.NewMarker()
	for w := range churnWorkers {
		for range churnRounds {
			hashes, tokens := workload.RandomBlocks(r, churnPrompt, 1)
			if err := errors.Join(a.Send(w, workload.StoredEvent(hashes, nil, tokens)), a.Send(w, workload.RemovedEvent(workload.AppendReversed(nil, hashes)))); err != nil {
				return err
			}
		}
		if err := a.Publish(w, marker); err != nil {
			return err
		}
	}
	err := a.AwaitHolders(ctx, marker)
	for w := range churnWorkers {
		err = errors.Join(err, a.Send(w, workload.RemovedEvent([]uint64{uint64(marker[0])})))
	}
	return err
}
