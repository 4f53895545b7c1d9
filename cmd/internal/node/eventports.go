package node

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/node/maintainers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// The delay between two requests to one engine doubles from portPoll to maxPortDelay.
	portPoll     = time.Second
	maxPortDelay = 8 * portPoll
	// portTimeout limits the requests to one engine, and one attempt to change its worker.
	portTimeout = 10 * time.Second
	// maxPortRequests bounds the engines that are asked at once.
	maxPortRequests = 32
	// maxReplaceAttempts outlasts an election, and a short loss of the quorum.
	maxReplaceAttempts = 30
)

// portFollower registers an engine again that has returned with other event ports. It follows only workers that an
// operator has registered by URL, because other endpoints may differ from the engine's on purpose. The ingest node of
// a worker's first rank asks the engine while that stream fails, and once in each incarnation, because engines can
// also exchange their ports.
type portFollower struct {
	cluster   router.CompleteCluster
	streams   func() []router.StreamStatus // of this node
	allowed   *router.AllowList
	transport http.RoundTripper
	log       *slog.Logger
	checks    map[string]*portCheck // by worker
}

type portCheck struct {
	confirmed uint64 // the last incarnation in which the engine has responded
	due       time.Time
	delay     time.Duration
	warned    string
}

// followPorts runs a portFollower for b's streams until ctx ends. It changes the workers through cluster.
func (b *backend) followPorts(ctx context.Context, cluster router.CompleteCluster, log *slog.Logger) {
	f := &portFollower{
		cluster:   cluster,
		streams:   b.Streams,
		allowed:   b.cfg.Router.Access.Engines,
		transport: &http.Transport{DisableKeepAlives: true},
		log:       log,
	}
	for transport.Sleep(ctx, portPoll) == nil {
		f.poll(ctx)
	}
}

func isFollowed(w catalog.Worker) bool {
	return maintainers.Has(w.Ranks[0].Maintainers, maintainers.Operator) && w.Ranks[0].ServingURL != ""
}

func (f *portFollower) poll(ctx context.Context) {
	view := f.cluster.View()
	previous := f.checks
	f.checks = map[string]*portCheck{}
	if !slices.ContainsFunc(view.Workers(), isFollowed) {
		return
	}
	var requests errgroup.Group
	requests.SetLimit(maxPortRequests)
	for _, s := range f.streams() {
		w, ok := view.Worker(s.Instance)
		if !ok || w.Ranks[0].Rank != s.Rank || !isFollowed(w) {
			continue
		}
		c := previous[w.Instance]
		if c == nil {
			c = &portCheck{}
		}
		f.checks[w.Instance] = c
		fails := s.State == router.StreamPending || s.State == router.StreamFailed
		switch {
		case !fails && c.confirmed == w.Ranks[0].Life:
			c.delay = 0
		case time.Now().After(c.due):
			c.delay = min(max(2*c.delay, portPoll), maxPortDelay)
			c.due = time.Now().Add(c.delay)
			requests.Go(func() error {
				f.check(ctx, w, c)
				return nil
			})
		}
	}
	_ = requests.Wait() // check logs its errors
}

// check asks a worker's engine for its publishers, and follows them.
func (f *portFollower) check(ctx context.Context, w catalog.Worker, c *portCheck) {
	d, err := f.describe(ctx, w.Ranks[0].ServingURL)
	if errors.Is(err, engineapi.ErrNoResponse) || ctx.Err() != nil {
		return
	}
	if engineapi.StatusOf(err) < http.StatusInternalServerError {
		c.confirmed = w.Ranks[0].Life
	}
	if err != nil { // as from an engine that loads, stops, needs a key or reports no publishers
		f.log.Debug("cannot ask an engine for its event ports", "worker", w.Instance, "error", err)
		return
	}
	if !hasMoved(w, d.Sources) {
		return
	}
	err = f.follow(ctx, w, d)
	if err != nil && err.Error() != c.warned {
		c.warned = err.Error()
		f.log.Warn("cannot follow an engine to its new event ports; unregister it and register it again", "worker", w.Instance, "error", err)
	}
}

// describe needs no key for vLLM's publishers. The model is then unknown.
func (f *portFollower) describe(ctx context.Context, servingURL string) (engineapi.Description, error) {
	u, err := api.ParseServingURL(servingURL)
	if err != nil {
		return engineapi.Description{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, portTimeout)
	defer cancel()
	engine := engineapi.Engine{URL: u, Transport: f.transport}
	d, err := engine.Describe(ctx)
	if errors.Is(err, engineapi.ErrUnauthorized) {
		return engine.Publishers(ctx)
	}
	return d, err
}

// hasMoved reports whether a registered rank has another publisher now, or none.
func hasMoved(w catalog.Worker, sources []engineapi.Source) bool {
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool {
		registered := engineapi.Source{Rank: r.Rank, Endpoint: r.Endpoint, Replay: r.ReplayEndpoint, Topic: r.Topic}
		return !r.Discovered && !slices.Contains(sources, registered)
	})
}

var errOtherModel = errors.New("it serves another model now")

// follow gives w the engine's publishers. It keeps all other settings.
func (f *portFollower) follow(ctx context.Context, w catalog.Worker, d engineapi.Description) error {
	base := w.Ranks[0].Registration
	sameWeights := d.ModelPath != "" && d.ModelPath == base.ModelPath // the worker's name may be an alias
	if d.Model != "" && d.Model != base.Group.Model && !sameWeights {
		return errOtherModel
	}
	var ranks []catalog.Registration
	for _, s := range d.Sources {
		r := base
		r.Rank = s.Rank
		r.Endpoint = s.Endpoint
		r.ReplayEndpoint = s.Replay
		r.Topic = s.Topic
		if r.Capacity != 0 {
			r.Capacity = max(r.Capacity, d.Capacity)
		}
		if err := f.allowed.Check(&r); err != nil {
			return err
		}
		ranks = append(ranks, r)
	}
	now, ok := f.cluster.View().Worker(w.Instance)
	if !ok || now.Ranks[0].Registration != base { // an operator or a router was faster
		return nil
	}
	if err := replaceWorker(ctx, f.cluster, now, ranks); err != nil {
		return err
	}
	f.log.Info("an engine has new event ports; registered it again", "worker", w.Instance, "endpoint", ranks[0].Endpoint, "ranks", len(ranks))
	return nil
}

// replaceWorker gives a worker other ranks, and keeps its drains. If the cluster refuses them, it restores the old ones.
func replaceWorker(ctx context.Context, cluster router.CompleteCluster, w catalog.Worker, ranks []catalog.Registration) error {
	err := persist(ctx, func(ctx context.Context) error {
		return cluster.Unregister(ctx, catalog.Unregistration{Instance: w.Instance, Model: w.Group.Key.Model})
	})
	if err != nil && !errors.Is(err, catalog.ErrNotFound) { // an earlier attempt may have been applied
		return err
	}
	err = registerRanks(ctx, cluster, ranks)
	if _, exists := cluster.View().Worker(w.Instance); !exists {
		err = errors.Join(err, registerRanks(ctx, cluster, registeredRanks(w)))
	}
	if w.Drainers == 0 {
		return err
	}
	return errors.Join(err, persist(ctx, func(ctx context.Context) error {
		return cluster.DrainWorker(ctx, catalog.Drain{Instance: w.Instance, By: w.Drainers})
	}))
}

func registeredRanks(w catalog.Worker) (ranks []catalog.Registration) {
	for _, r := range w.Ranks {
		if !r.Discovered {
			ranks = append(ranks, r.Registration)
		}
	}
	return ranks
}

func registerRanks(ctx context.Context, cluster router.CompleteCluster, ranks []catalog.Registration) error {
	for _, r := range ranks {
		err := persist(ctx, func(ctx context.Context) error { return cluster.Register(ctx, r) })
		if w, _ := cluster.View().Worker(r.Instance); err != nil && !slices.Contains(registeredRanks(w), r) {
			return err
		}
	}
	return nil
}

// persist repeats a change while the cluster is unavailable. A shutdown does not interrupt an attempt, because the
// worker may be unregistered at that moment.
func persist(ctx context.Context, change func(context.Context) error) error {
	for attempts := 1; ; attempts++ {
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), portTimeout)
		err := change(attempt)
		cancel()
		passing := errors.Is(err, router.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded)
		if !passing || attempts == maxReplaceAttempts || transport.Sleep(ctx, portPoll) != nil {
			return err
		}
	}
}
