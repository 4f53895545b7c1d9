package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"
)

// ChurnConfig says what MeasureChurn measures.
type ChurnConfig struct {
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

// MeasureChurn reports the peak RSS of a node whose engines evict every prompt at once, so that
// all of its memory is overhead.
func MeasureChurn(ctx context.Context, c ChurnConfig) (*Report, error) {
	if c.Cores < 1 || c.Operations < 1 {
		return nil, fmt.Errorf("%w: %d cores and %d operations, want at least 1 of each", ErrJob, c.Cores, c.Operations)
	}
	dir, err := os.MkdirTemp("", "kvcluster-churn-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	command := slices.Concat([]string{"env", fmt.Sprint("GOMAXPROCS=", c.Cores)}, c.Command)
	a, err := (&peerBench{PeerConfig: PeerConfig{Ours: command}, dir: dir}).start(ctx, armOne, blankTape(churnWorkers, 1))
	if err != nil {
		return nil, err
	}
	defer a.stop()
	r, done := rand.New(rand.NewPCG(1, 2)), 0
	for ; done < c.Operations; done += churnRounds * churnWorkers * 2 * churnPrompt {
		c.Progress(fmt.Sprintf("%d of %d block operations, peak RSS %.0f MiB", done, c.Operations, a.peakRSS()/(1<<20)))
		if err := a.churn(ctx, r); err != nil {
			return nil, err
		}
	}
	row := rowState{
		row:    Row{Name: "churn", Title: "an index that stays empty", Measures: []Measure{{Key: "rss", Title: "peak RSS", Unit: "MiB", Scale: 1 << 20, AtLeast: 400 << 20}}},
		inputs: fmt.Sprintf("GOMAXPROCS=%d, %d workers, %d block operations", c.Cores, churnWorkers, done),
		repeat: 1, figures: map[string][]float64{"rss": {a.peakRSS()}},
	}
	report := &Report{Name: "churn", Time: time.Now().UTC().Truncate(time.Second), Host: thisHost(), Generated: true, Repeat: 1, Rows: []RowReport{row.report()}}
	return report, a.nodes[0].alive()
}

// churn has every engine store and evict random prompts, and waits until the node has read them.
func (a *peerArm) churn(ctx context.Context, r *rand.Rand) error {
	marker := a.newMarker()
	for w := range churnWorkers {
		for range churnRounds {
			hashes, tokens := randomBlocks(r, churnPrompt, 1)
			if err := errors.Join(a.send(w, storedEvent(hashes, nil, tokens)), a.send(w, removedEvent(appendReversed(nil, hashes)))); err != nil {
				return err
			}
		}
		if err := a.publish(w, marker); err != nil {
			return err
		}
	}
	err := a.awaitHolders(ctx, marker)
	for w := range churnWorkers {
		err = errors.Join(err, a.send(w, removedEvent([]uint64{uint64(marker[0])})))
	}
	return err
}
