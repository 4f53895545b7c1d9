package releasebench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

const (
	// routerClient is selected like a dialect.
	routerClient = "router"
	// routerQueries are in progress at once. Busy nodes wake less often per query, so a fleet's size shows more.
	routerQueries = 8
)

// routerQuerier sends a cluster's cases as the proxy and the picker do.
type routerQuerier struct {
	*loaded
	client        *client.Client
	sent, partial atomic.Int64 // in the current run
}

func (l *loaded) router() (*routerQuerier, error) {
	var urls []string
	for _, n := range l.Nodes {
		urls = append(urls, n.URL)
	}
	c, err := client.NewWithOptions(strings.Join(urls, ","), client.Options{Timeout: time.Minute, Spread: true, HashBlocks: prompthash.Blocks})
	return &routerQuerier{loaded: l, client: c}, err
}

// run sends queries until the nodes have used that much CPU, and checks every response that is not partial.
func (q *routerQuerier) run(ctx context.Context, least time.Duration) (run, error) {
	q.sent.Store(0)
	q.partial.Store(0)
	cpu, err := q.busyCPU(func() error {
		for used := time.Duration(0); used < least; {
			one, err := harness.UsageOf(q.Nodes, func() error { return q.sendRound(ctx) })
			if err != nil {
				return err
			}
			used += one.CPU
		}
		return nil
	})
	sent := q.sent.Load()
	if err == nil && q.partial.Load() == sent {
		err = fmt.Errorf("%w: all %d responses were partial", bench.ErrCluster, sent)
	}
	if err != nil {
		return run{}, err
	}
	return run{cpu: cpu / time.Duration(sent), partial: 100 * float64(q.partial.Load()) / float64(sent)}, nil
}

func (q *routerQuerier) sendRound(ctx context.Context) error {
	const each = 50
	var senders errgroup.Group
	for sender := range routerQueries {
		senders.Go(func() (err error) {
			for i := 0; i < each && err == nil; i++ {
				err = q.send(ctx, &q.cases[(sender+i)%len(q.cases)])
			}
			return err
		})
	}
	return senders.Wait()
}

// send counts a refusal, which a busy machine may cause, as a partial response.
func (q *routerQuerier) send(ctx context.Context, c *pacedfleet.Case) error {
	query := c.Query
	query.Prefixes = true
	q.sent.Add(1)
	scores, err := q.client.QueryRanks(ctx, query)
	switch {
	case errors.Is(err, client.ErrOverloaded) || err == nil && scores.Partial:
		q.partial.Add(1)
		return nil
	case err != nil:
		return err
	}
	return checkRuns(scores, c, q.Fleet.Workers)
}

// checkRuns compares a response with what the fleet's workers hold, at the cost of its runs.
func checkRuns(scores *api.RankScores, c *pacedfleet.Case, workers int) error {
	own, _ := slices.BinarySearchFunc(scores.Table.Ranks, c.Worker, func(r api.RankID, id api.ID) int { return cmp.Compare(r.Instance, id) })
	listed := 0
	for i, run := range scores.Runs {
		got := pacedfleet.Holding{Tiers: run.Tiers}
		if scores.Prefixes != nil {
			got.Prefixes = scores.Prefixes[i]
		}
		hasOwn := run.First <= own && own < run.End
		hasOthers := !hasOwn || run.End-run.First > 1
		if hasOwn && got != c.Own || hasOthers && got != c.Others {
			return fmt.Errorf("%w: ranks %d to %d have %+v, expected %+v at %d and otherwise %+v", bench.ErrWrongAnswers, run.First, run.End-1, got, c.Own, own, c.Others)
		}
		listed += run.End - run.First
	}
	if want := c.Holders(workers, true); listed != want {
		return fmt.Errorf("%w: %d workers have a score, expected %d", bench.ErrWrongAnswers, listed, want)
	}
	return nil
}
