package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// The delay between two requests to one engine doubles from portPoll to maxPortDelay.
	portPoll     = time.Second
	maxPortDelay = 8 * portPoll
	// portTimeout limits the requests to one engine, and the changes to its worker.
	portTimeout = 10 * time.Second
	// maxPortRequests bounds the engines that are asked at once.
	maxPortRequests = 32
)

// portFollower registers an engine again that has returned with other event ports. It follows only workers that an
// operator has registered by URL, because other endpoints may differ from the engine's on purpose. The ingest node of
// a worker's first rank asks the engine while that stream fails, and once in each incarnation, because engines can
// also exchange their ports.
type portFollower struct {
	cluster   rankEditor
	streams   func() []server.StreamStatus // of this node
	allowed   *server.AllowList
	transport http.RoundTripper
	log       *slog.Logger
	checks    map[string]*portCheck // by worker
}

// rankEditor is the part of a node that changes the catalog.
type rankEditor interface {
	View() *catalog.View
	Register(ctx context.Context, r catalog.Registration) error
	Replace(ctx context.Context, r catalog.Registration, incarnation uint64) error
	Unregister(ctx context.Context, u catalog.Unregistration) error
}

type portCheck struct {
	confirmed uint64 // the last incarnation in which the engine has responded, and no change was left to make
	due       time.Time
	delay     time.Duration
	warned    string
}

// followPorts runs a portFollower for b's streams until ctx ends.
func (b *backend) followPorts(ctx context.Context, log *slog.Logger) {
	f := &portFollower{
		cluster:   b,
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
	return catalog.HasMaintainer(w.Ranks[0].Maintainers, catalog.OperatorMaintainer) && w.Ranks[0].ServingURL != ""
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
		c := previous[w.Name]
		if c == nil {
			c = &portCheck{}
		}
		f.checks[w.Name] = c
		fails := s.State == server.StreamPending || s.State == server.StreamFailed
		switch {
		case !fails && c.confirmed == w.Ranks[0].Incarnation:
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
		c.confirmed = w.Ranks[0].Incarnation
	}
	if err != nil { // as from an engine that loads, stops, needs a key or reports no publishers
		f.log.Debug("cannot ask an engine for its event ports", "worker", w.Name, "error", err)
		return
	}
	if !hasMoved(w, d.Sources) {
		return
	}
	err = f.follow(ctx, w, d)
	if err == nil || ctx.Err() != nil {
		return
	}
	c.confirmed = 0
	if err.Error() != c.warned {
		c.warned = err.Error()
		f.log.Warn("cannot follow an engine to its new event ports; if this lasts, unregister it and register it again", "worker", w.Name, "error", err)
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
		return !r.Discovered && !slices.Contains(sources, sourceOf(r.Registration))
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
	now, ok := f.cluster.View().Worker(w.Name)
	if !ok || now.Ranks[0].Registration != base { // an operator or a router was faster
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, portTimeout)
	defer cancel()
	if err := changeRanks(ctx, f.cluster, w.Name, ranks); err != nil {
		return err
	}
	f.log.Info("an engine has new event ports; registered it again", "worker", w.Name, "endpoint", ranks[0].Endpoint, "ranks", len(ranks))
	return nil
}

// changeRanks gives a worker the wanted ranks. No step removes a rank that is wanted, so a crash or a refusal loses
// none, and the next check continues from there.
func changeRanks(ctx context.Context, cluster rankEditor, worker string, wanted []catalog.Registration) error {
	var errs []error
	// A rank can take another's port only after that one has moved, so a pass may complete only one of them.
	for range len(wanted) + 1 {
		errs = nil
		changed := false
		record := func(err error) {
			errs = append(errs, err)
			changed = changed || err == nil
		}
		now, exists := cluster.View().Worker(worker)
		if !exists || !isFollowed(now) { // an operator has removed it
			return nil
		}
		for _, r := range wanted {
			switch old, exists := findRank(now, r.Rank); {
			case exists && sourceOf(old.Registration) != sourceOf(r):
				record(cluster.Replace(ctx, r, old.Incarnation))
			case !exists && usesEndpoint(now, r.Endpoint):
				errs = append(errs, fmt.Errorf("rank %d has the endpoint %s of another rank", r.Rank, r.Endpoint))
			case !exists:
				record(cluster.Register(ctx, r))
			}
		}
		for _, old := range registeredRanks(now) {
			isWanted := slices.ContainsFunc(wanted, func(r catalog.Registration) bool { return r.Rank == old.Rank })
			if now, _ := cluster.View().Worker(worker); !isWanted && len(registeredRanks(now)) > 1 {
				record(unregisterRank(ctx, cluster, old))
			}
		}
		if !changed {
			break
		}
	}
	return errors.Join(errs...)
}

func sourceOf(r catalog.Registration) engineapi.Source {
	return engineapi.Source{Rank: r.Rank, Endpoint: r.Endpoint, Replay: r.ReplayEndpoint, Topic: r.Topic}
}

func findRank(w catalog.Worker, rank uint32) (catalog.Rank, bool) {
	i := slices.IndexFunc(w.Ranks, func(r catalog.Rank) bool { return r.Rank == rank })
	if i < 0 {
		return catalog.Rank{}, false
	}
	return w.Ranks[i], true
}

func usesEndpoint(w catalog.Worker, endpoint string) bool {
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool { return r.Endpoint == endpoint })
}

func registeredRanks(w catalog.Worker) (ranks []catalog.Registration) {
	for _, r := range w.Ranks {
		if !r.Discovered {
			ranks = append(ranks, r.Registration)
		}
	}
	return ranks
}
