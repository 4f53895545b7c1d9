package match

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// maxFailures in a row begin an outage. Requests then skip the index until a probe succeeds.
	maxFailures   = 3
	probeInterval = 250 * time.Millisecond
	probeTokens   = 1024

	refreshInterval, refreshTimeout = time.Second, 2 * time.Second
	warnInterval                    = time.Minute
)

// Index scores requests. It is safe for concurrent use.
type Index struct {
	cfg     Config
	log     *slog.Logger
	client  *client.Client
	metrics *metrics
	routed  routedPrompts

	token    atomic.Pointer[string]
	fleet    atomic.Pointer[fleet]
	failures atomic.Int32           // in a row
	failing  atomic.Pointer[string] // the model of the latest failed query
	warned   sync.Map               // message to time.Time

	workers *client.WorkerList // belongs to refresh
}

// New returns an index that follows the cluster until ctx ends. It fails only for a bad
// configuration, so that pickers start while the cluster is away.
func New(ctx context.Context, cfg Config, r prometheus.Registerer, log *slog.Logger) (*Index, error) {
	x, err := newIndex(cfg, r, log)
	if err != nil {
		return nil, err
	}
	x.refresh(ctx) // so that the first request has scores
	go every(ctx, refreshInterval, x.refresh)
	go every(ctx, probeInterval, x.probe)
	context.AfterFunc(ctx, x.client.Close)
	return x, nil
}

func newIndex(cfg Config, r prometheus.Registerer, log *slog.Logger) (x *Index, err error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	x = &Index{cfg: cfg, log: log}
	x.fleet.Store(&fleet{})
	var token func() string
	if cfg.TokenFile != "" {
		token = func() string { return *x.token.Load() }
	}
	if err := x.loadToken(); err != nil {
		return nil, err
	}
	if x.client, err = cfg.connect(token, log, x.warn); err != nil {
		return nil, err
	}
	x.metrics, err = newMetrics(r, func() bool { return !x.outage() && x.fleet.Load().servers != nil })
	return x, err
}

func every(ctx context.Context, interval time.Duration, do func(context.Context)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(interval):
			do(ctx)
		}
	}
}

func (x *Index) loadToken() error {
	if x.cfg.TokenFile == "" {
		return nil
	}
	token, err := readToken(x.cfg.TokenFile)
	if err == nil {
		x.token.Store(&token)
	}
	return err
}

// refresh reads the token and the workers. After an error, the previous ones stay.
func (x *Index) refresh(ctx context.Context) {
	if err := x.loadToken(); err != nil {
		x.warn("cannot reload the token; the previous one stays in effect", "error", err)
	}
	limited, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	list, err := x.client.RoutingWorkers(limited, x.cfg.Group, x.workers)
	switch {
	case ctx.Err() != nil:
	case err != nil:
		x.warn("cannot list kvcluster's workers; check the parameters server, tokenFile and caFile", "error", err)
	case list != x.workers:
		x.workers = list
		x.fleet.Store(newFleet(list.Workers, x.cfg.Group))
	}
}

func (x *Index) outage() bool { return x.failures.Load() >= maxFailures }

// query returns nil if there are no scores.
func (x *Index) query(ctx context.Context, q client.Query) *api.RankScores {
	if x.outage() {
		x.metrics.queries.WithLabelValues(skipped).Inc()
		return nil
	}
	began := time.Now()
	found, outcome, err := x.send(ctx, q)
	if err != nil && ctx.Err() != nil {
		return nil // the request has ended, which says nothing about the index
	}
	x.metrics.duration.Observe(time.Since(began).Seconds())
	x.metrics.queries.WithLabelValues(outcome).Inc()
	if err != nil {
		x.warn("cannot query kvcluster; routing without its scores", "error", err)
	}
	if outcome == failed {
		x.failing.Store(&q.Model)
		x.failures.Add(1)
	} else {
		x.failures.Store(0)
	}
	return found
}

func (x *Index) send(ctx context.Context, q client.Query) (found *api.RankScores, outcome string, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(x.cfg.Timeout))
	defer cancel()
	q.Group = x.cfg.Group
	switch found, err = x.client.QueryRanks(ctx, q); {
	case errors.Is(err, client.ErrNotFound), errors.Is(err, client.ErrBadRequest):
		return nil, rejected, err
	case errors.Is(err, client.ErrOverloaded):
		return nil, overloaded, err
	case err != nil:
		return nil, failed, err
	case found.Partial:
		return found, partial, nil
	case found.Stale:
		return found, stale, nil
	}
	return found, complete, nil
}

// probe ends an outage once the index answers a query in time.
func (x *Index) probe(ctx context.Context) {
	if !x.outage() {
		return
	}
	q := client.Query{Model: *x.failing.Load(), Tokens: make([]uint32, probeTokens), Uncounted: true}
	if _, outcome, _ := x.send(ctx, q); outcome != failed {
		x.failures.Store(0)
		x.log.Info("kvcluster answers again")
	}
}

// warn logs each message about once per warnInterval.
func (x *Index) warn(message string, args ...any) {
	if last, ok := x.warned.Load(message); !ok || time.Since(last.(time.Time)) >= warnInterval {
		x.warned.Store(message, time.Now())
		x.log.Warn(message, args...)
	}
}
