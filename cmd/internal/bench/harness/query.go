package harness

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// queryClients is the number of concurrent queries.
	queryClients = 64
	// MaxTries limits the attempts for a query whose response is partial.
	MaxTries = 10
	// retryDelay doubles with each attempt. A node's backlog mark outlasts many immediate retries.
	retryDelay = 10 * time.Millisecond
)

// QueryRound is the outcome of QueryAll.
type QueryRound struct {
	Digest  uint64 // of all scores
	Retries int    // queries repeated after a partial response
	Stale   int    // responses marked stale
	Missing string // what one of the partial responses lacked
}

// QueryAll sends every query once, concurrently, and checks the responses against the model. round
// rotates the assignment of queries to nodes. A partial response is retried on the next node.
func QueryAll(ctx context.Context, w *workload.Work, nodes []*Node, round int) (QueryRound, error) {
	instances := make([]json.RawMessage, len(w.Queries))
	var next, retries, stale atomic.Int64
	var missing string // written by the first retry only
	retried := func(a Response) {
		if retries.Add(1) == 1 {
			missing = fmt.Sprintf("%q", a.Missing)
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	for range queryClients {
		g.Go(func() error {
			for i := next.Add(1) - 1; i < int64(len(instances)); i = next.Add(1) - 1 {
				a, err := queryUntilComplete(ctx, nodes, int(i)+round, w.Queries[i].Body, retried)
				if err != nil {
					return fmt.Errorf("query %d: %w", i, err)
				}
				if a.Stale {
					stale.Add(1)
				}
				instances[i] = a.Instances
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return QueryRound{}, err
	}
	var sum uint64
	for i, a := range instances {
		digest, err := w.Queries[i].Check(a)
		if err != nil {
			return QueryRound{}, fmt.Errorf("query %d: %w", i, err)
		}
		sum = 31*sum + digest
	}
	return QueryRound{Digest: sum, Retries: int(retries.Load()), Stale: int(stale.Load()), Missing: missing}, nil
}

// Response holds the fields of a query response that benchmarks check.
type Response struct {
	Instances      json.RawMessage
	Partial, Stale bool
	Missing        []string
}

func queryUntilComplete(ctx context.Context, nodes []*Node, i int, body json.RawMessage, retried func(Response)) (Response, error) {
	for try := 1; ; try++ {
		var a Response
		if err := nodes[(i+try)%len(nodes)].HTTP.Post(ctx, "/query", body, &a); err != nil || !a.Partial {
			return a, err
		}
		if try == MaxTries {
			return a, fmt.Errorf("%w: the response is still partial after %d attempts: it lacks %q", bench.ErrCluster, try, a.Missing)
		}
		retried(a)
		if err := Backoff(ctx, try); err != nil {
			return a, err
		}
	}
}

// Backoff waits after a partial response. Attempts count from 1.
func Backoff(ctx context.Context, attempt int) error {
	return transport.Sleep(ctx, retryDelay<<(attempt-1))
}
