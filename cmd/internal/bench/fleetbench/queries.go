package fleetbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

const (
	// queryTimeout is four times a router's, because the nodes share their cores with the engines.
	queryTimeout = time.Second
	// recentRequests is how many of a worker's requests are queried, among them evicted ones.
	recentRequests = 8
)

// errIncomplete means that a query failed, or that its response was marked.
var errIncomplete = fmt.Errorf("%w: no complete response", bench.ErrCluster)

// outcome is that of one query.
type outcome struct {
	done     time.Time
	latency  time.Duration
	complete bool
}

// queries sends queries as a router does, and checks their responses.
type queries struct {
	client  *client.Client
	engines *engines
	// system is the system prompt, of which every worker holds systemHeld tokens.
	system     []uint32
	systemHeld int
	fail       func(error) // ends the run
	numbering  atomic.Pointer[numbering]

	mu       sync.Mutex
	outcomes []outcome // of play, by their end
}

func newRouterClient(servers string) (*client.Client, error) {
	return client.NewWithOptions(servers, client.Options{Timeout: queryTimeout, Spread: true, HashBlocks: prompthash.Blocks})
}

func (q *queries) systemPrompt() *prompt {
	return &prompt{Probe: Probe{Tokens: q.system}, worker: noWorker, shared: q.systemHeld, presences: q.engines.snapshot()}
}

// send sends a prompt and checks an unmarked response. Any error but errIncomplete must end the run.
func (q *queries) send(ctx context.Context, c *client.Client, p *prompt) (time.Duration, error) {
	began := time.Now()
	scores, err := c.QueryRanks(ctx, client.Query{Model: pacedfleet.Model, Tokens: p.Tokens})
	latency, after := time.Since(began), q.engines.snapshot()
	own := 0
	switch {
	case err != nil:
		err = fmt.Errorf("%w: %w", errIncomplete, err)
	case scores.Partial || scores.Stale:
		err = fmt.Errorf("%w: it is marked", errIncomplete)
	default:
		n := q.numbering.Load()
		if n == nil || n.table != scores.Table {
			if n, err = numberingOf(scores.Table); err != nil {
				return latency, err
			}
			q.numbering.Store(n)
		}
		own, err = p.checkOthers(scores.Runs, n.workers, after)
	}
	if p.worker == noWorker {
		return latency, err
	}
	wrong, compareErr := q.engines.compare(ctx, p, own)
	if p.presenceOf(p.worker, after) != registered {
		wrong = nil
	}
	return latency, cmp.Or(compareErr, err, wrong)
}

// randomPrompt returns a request of a registered worker, or else the system prompt.
func (q *queries) randomPrompt(ctx context.Context) (*prompt, error) {
	presences := q.engines.snapshot()
	if q.systemHeld == 0 || !slices.Contains(presences, registered) {
		return q.systemPrompt(), nil
	}
	worker := rand.IntN(len(presences))
	for presences[worker] != registered {
		worker = rand.IntN(len(presences))
	}
	return q.engines.probe(ctx, worker, rand.IntN(recentRequests))
}

func (q *queries) sendRandom(ctx context.Context) {
	var latency time.Duration
	p, err := q.randomPrompt(ctx)
	if err == nil {
		latency, err = q.send(ctx, q.client, p)
	}
	switch {
	case errors.Is(err, client.ErrNotFound) && !slices.Contains(p.presences, registered): // the model is unknown
	case err == nil || errors.Is(err, errIncomplete):
		q.mu.Lock()
		defer q.mu.Unlock()
		q.outcomes = append(q.outcomes, outcome{done: time.Now(), latency: latency, complete: err == nil})
	default:
		q.fail(err)
	}
}

// start sends queries in an open loop. stop waits for their responses.
func (q *queries) start(ctx context.Context, rate float64) (stop func()) {
	return startLoop(ctx, rate, func(int) { q.sendRandom(ctx) })
}

// startLoop calls fn at a rate, each time in a new goroutine. stop waits for all calls.
func startLoop(ctx context.Context, rate float64, fn func(n int)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	task := pacedfleet.Task{PerSecond: rate, Do: func(n int, _ time.Duration) { running.Go(func() { fn(n) }) }}
	running.Go(func() { _ = pacedfleet.Play(ctx, math.MaxInt64, task) }) // ends with ctx
	return func() {
		cancel()
		running.Wait()
	}
}

// between returns the outcomes of the queries that ended in an interval.
func (q *queries) between(from, to time.Time) []outcome {
	q.mu.Lock()
	defer q.mu.Unlock()
	byEnd := func(o outcome, t time.Time) int { return o.done.Compare(t) }
	first, _ := slices.BinarySearchFunc(q.outcomes, from, byEnd)
	end, _ := slices.BinarySearchFunc(q.outcomes, to, byEnd)
	return q.outcomes[first:end:end]
}

// markedShare returns the share of the queries that failed or got a marked response.
func markedShare(outcomes []outcome) float64 {
	marked := 0
	for _, o := range outcomes {
		if !o.complete {
			marked++
		}
	}
	return float64(marked) / float64(max(1, len(outcomes)))
}
