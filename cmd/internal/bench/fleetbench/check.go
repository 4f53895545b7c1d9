package fleetbench

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/router/api"
)

// stalenessBound is the age that docs/guarantees.md allows an unmarked score while node processes exit.
const stalenessBound = 3250 * time.Millisecond

const noWorker = -1

// prompt is a query with what is needed to check its response.
type prompt struct {
	Probe
	worker int // that holds more than the shared tokens, or noWorker
	shared int // tokens that all workers hold
	// presences are those from before the query.
	presences []presence
}

// numbering has the worker of each rank in a table.
type numbering struct {
	table   *api.RankTable
	workers []int
}

func numberingOf(table *api.RankTable) (*numbering, error) {
	n := &numbering{table: table, workers: make([]int, len(table.Ranks))}
	for i, rank := range table.Ranks {
		id, err := strconv.Atoi(string(rank.Instance))
		if err != nil || id < 1 {
			return nil, fmt.Errorf("%w: a response lists worker %q, which was never registered", bench.ErrWrongAnswers, rank.Instance)
		}
		n.workers[i] = id - 1
	}
	return n, nil
}

// presenceOf combines a worker's presence before a query with that after it.
func (p *prompt) presenceOf(worker int, after []presence) presence {
	switch {
	case worker >= len(after):
		return absent
	case worker >= len(p.presences) || p.presences[worker] != after[worker]:
		return changing
	}
	return after[worker]
}

// checkOthers checks the scores of all workers but the prompt's own, whose score it returns.
func (p *prompt) checkOthers(runs []api.Run, workers []int, after []presence) (own int, err error) {
	credited := make([]bool, len(after))
	for _, run := range runs {
		score := int(run.GPU)
		for _, worker := range workers[run.First:run.End] {
			presence := p.presenceOf(worker, after)
			switch {
			case score == 0:
				continue
			case presence == absent:
				return 0, wrongScore(worker, score, "is not registered")
			case worker == p.worker:
				own = score
			case score > p.shared, score < p.shared && presence == registered:
				return 0, wrongScore(worker, score, fmt.Sprint("holds ", p.shared))
			}
			credited[worker] = true
		}
	}
	for worker, ok := range credited {
		if !ok && p.shared > 0 && p.presenceOf(worker, after) == registered {
			return 0, wrongScore(worker, 0, fmt.Sprint("holds at least ", p.shared))
		}
	}
	return own, nil
}

func wrongScore(worker, score int, truth string) error {
	return fmt.Errorf("%w: an unmarked response credits worker %d with %d tokens, but it %s", bench.ErrWrongAnswers, worker+1, score, truth)
}

// probe returns a prompt of a worker; see pacedfleet.Fleet.Probe. It must be passed to compare.
func (e *engines) probe(ctx context.Context, worker, back int) (*prompt, error) {
	p := &prompt{worker: worker, shared: e.config.SharedTokens(), presences: e.snapshot()}
	engine := e.engine(worker)
	var err error
	p.Probe, err = call[Probe](ctx, engine.generator, "Probe", ProbeRequest{Worker: engine.index, Back: back})
	return p, err
}

// compare releases a probe. It returns an error unless the worker held that many tokens within stalenessBound.
func (e *engines) compare(ctx context.Context, p *prompt, score int) (wrong, err error) {
	order, err := call[int](ctx, e.engine(p.worker).generator, "Compare", Score{Probe: p.ID, Tokens: score})
	switch {
	case order < 0:
		wrong = wrongScore(p.worker, score, fmt.Sprint("has held more for ", stalenessBound))
	case order > 0:
		wrong = wrongScore(p.worker, score, fmt.Sprint("has held fewer for ", stalenessBound))
	}
	return wrong, err
}
