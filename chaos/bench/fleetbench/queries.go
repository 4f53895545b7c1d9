package fleetbench

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

const (
	// queryTimeout is four times a router's, because the nodes share their cores with the engines.
	queryTimeout = time.Second
	// recentRequests is how many of a worker's requests are queried, among them evicted ones.
	recentRequests = 8
	noWorker       = -1
)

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

func numberingOf(table *api.RankTable) *numbering {
	n := &numbering{table: table, workers: make([]int, len(table.Ranks))}
	for i, rank := range table.Ranks {
		id, err := strconv.Atoi(string(rank.Instance))
		if err != nil || id < 1 {
			bench.Check(fmt.Errorf("%w: a response lists worker %q, which was never registered", bench.ErrWrongAnswers, rank.Instance))
		}
		n.workers[i] = id - 1
	}
	return n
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
func (e *engines) probe(worker, back int) *prompt {
	p, engine := &prompt{worker: worker, shared: e.config.SharedTokens(), presences: e.snapshot()}, e.engine(worker)
	p.Probe = call[Probe](e, engine.generator, "Probe", ProbeRequest{Worker: engine.index, Back: back})
	return p
}

// compare releases a probe. It returns an error unless the worker held that many tokens within driver.StaleBound.
func (e *engines) compare(p *prompt, score int) error {
	switch order := call[int](e, e.engine(p.worker).generator, "Compare", Score{Probe: p.ID, Tokens: score}); {
	case order < 0:
		return wrongScore(p.worker, score, fmt.Sprint("has held more for ", driver.StaleBound))
	case order > 0:
		return wrongScore(p.worker, score, fmt.Sprint("has held fewer for ", driver.StaleBound))
	}
	return nil
}

// queries sends queries as a router does, and checks their responses.
type queries struct {
	driver.QueryLog // of sendRandom
	client          *client.Client
	engines         *engines
	// system is the system prompt, of which every worker holds systemHeld tokens.
	system     []uint32
	systemHeld int
	numbering  atomic.Pointer[numbering]
}

// promptOf returns a request of a worker, or the system prompt for noWorker.
func (q *queries) promptOf(worker, back int) *prompt {
	if worker != noWorker {
		return q.engines.probe(worker, back)
	}
	return &prompt{Probe: Probe{Tokens: q.system}, worker: noWorker, shared: q.systemHeld, presences: q.engines.snapshot()}
}

// send sends a prompt, and fails if an unmarked response is wrong. Its error wraps driver.ErrIncomplete.
func (q *queries) send(c *client.Client, p *prompt) (time.Duration, error) {
	began := time.Now()
	scores, err := c.QueryRanks(q.engines, client.Query{Model: pacedfleet.Model, Tokens: p.Tokens})
	latency, after := time.Since(began), q.engines.snapshot()
	own := 0
	switch {
	case err != nil:
		err = fmt.Errorf("%w: %w", driver.ErrIncomplete, err)
	case scores.Partial || scores.Stale:
		err = fmt.Errorf("%w: it is marked", driver.ErrIncomplete)
	default:
		n := q.numbering.Load()
		if n == nil || n.table != scores.Table {
			n = numberingOf(scores.Table)
			q.numbering.Store(n)
		}
		own = bench.Must(p.checkOthers(scores.Runs, n.workers, after))
	}
	if p.worker != noWorker {
		if wrong := q.engines.compare(p, own); err == nil && p.presenceOf(p.worker, after) == registered {
			bench.Check(wrong)
		}
	}
	return latency, err
}

// sendRandom asks for a request of a registered worker, or else for the system prompt.
func (q *queries) sendRandom(int) {
	presences, worker := q.engines.snapshot(), noWorker
	if q.systemHeld > 0 && slices.Contains(presences, registered) {
		for worker == noWorker || presences[worker] != registered {
			worker = rand.IntN(len(presences))
		}
	}
	p := q.promptOf(worker, rand.IntN(recentRequests))
	latency, err := q.send(q.client, p)
	if unknownModel := errors.Is(err, client.ErrNotFound) && !slices.Contains(p.presences, registered); !unknownModel {
		q.Add(latency, err == nil)
	}
}

// start sends queries in an open loop. stop waits for their responses.
func (q *queries) start(rate float64) (stop func()) {
	return q.engines.Background(func(s *bench.Scenario) {
		playTasks(s, q.engines.Scenario, math.MaxInt64, 1, &task{rate: rate, do: q.sendRandom})
	})
}

// sendUntilComplete checks the latest request of a worker, or the system prompt for noWorker.
func (r *fleetRun) sendUntilComplete(c *client.Client, worker int) {
	r.UntilComplete(func(int) error {
		_, err := r.queries.send(c, r.queries.promptOf(worker, 0))
		return err
	})
}

// verify requires exact scores for the system prompt at every node, and for the latest request of every worker.
func (r *fleetRun) verify() {
	const verifyClients = 2 // so that the check does not overload the nodes
	r.Stage("%s: checking all workers", r.phase)
	presences := r.engines.snapshot()
	for worker, p := range presences {
		_, listed := r.ingestNodes[pacedfleet.ID(worker)]
		bench.Require(p == changing || listed == (p == registered), bench.ErrWrongAnswers, "worker %d is in /workers: %v, expected the opposite", worker+1, listed)
	}
	var clients []*client.Client
	for _, n := range r.Nodes() {
		c := bench.Must(client.NewWithOptions(n.URL, client.Options{Timeout: pollTimeout, HashBlocks: prompthash.Blocks}))
		defer c.Close()
		clients = append(clients, c)
		r.sendUntilComplete(c, noWorker)
	}
	r.Each(len(presences), verifyClients, func(worker int) {
		if presences[worker] == registered && r.queries.systemHeld > 0 {
			r.sendUntilComplete(clients[worker%len(clients)], worker)
		}
	})
}
