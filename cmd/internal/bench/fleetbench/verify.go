package fleetbench

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

// verifyClients is low, so that the check does not overload the nodes.
const verifyClients = 2

// verify requires exact scores for the system prompt at every node, and for the latest request of every worker.
func (r *fleetRun) verify(ctx context.Context) error {
	r.progress("checking all workers")
	for worker, p := range r.engines.snapshot() {
		if _, listed := r.ingestNodes[pacedfleet.ID(worker)]; p != changing && listed != (p == registered) {
			return fmt.Errorf("%w: worker %d is in /workers: %v, expected the opposite", bench.ErrWrongAnswers, worker+1, listed)
		}
	}
	var clients []*client.Client
	for _, n := range r.cluster.nodes() {
		c, err := client.NewWithOptions(n.URL, client.Options{Timeout: pollTimeout, HashBlocks: prompthash.Blocks})
		if err != nil {
			return err
		}
		defer c.Close()
		clients = append(clients, c)
		if err := r.sendUntilComplete(ctx, c, noWorker); err != nil {
			return err
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(verifyClients)
	for worker, p := range r.engines.snapshot() {
		if p == registered && r.queries.systemHeld > 0 && ctx.Err() == nil {
			g.Go(func() error { return r.sendUntilComplete(ctx, clients[worker%len(clients)], worker) })
		}
	}
	return g.Wait()
}

// sendUntilComplete checks the latest request of a worker, or the system prompt for noWorker.
func (r *fleetRun) sendUntilComplete(ctx context.Context, c *client.Client, worker int) (err error) {
	for attempt := 1; ; attempt++ {
		p := r.queries.systemPrompt()
		if worker != noWorker {
			if p, err = r.engines.probe(ctx, worker, 0); err != nil {
				return err
			}
		}
		_, err = r.queries.send(ctx, c, p)
		if !errors.Is(err, errIncomplete) || attempt == harness.MaxTries {
			return err
		}
		if err := harness.Backoff(ctx, attempt); err != nil {
			return err
		}
	}
}
