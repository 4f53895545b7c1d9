package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// The delay between two requests to an engine in doubt doubles from followPoll to maxFollowDelay.
	followPoll     = time.Second
	maxFollowDelay = 8 * followPoll
	// Any other engine is asked every recheckEvery, or once in recheckPerEngine for each of the node's engines.
	recheckEvery, recheckPerEngine = 10 * time.Second, 100 * time.Millisecond
	// maxFollowRequests bounds the engines that are asked at once.
	maxFollowRequests = 32
)

// follower keeps the workers that an operator has registered by URL equal to what their engines say, by the rule of
// engineapi.Description.Follow. Other registrations may differ from their engines on purpose.
//
// The ingest node of a worker's first rank asks the engine while that stream fails, and in each new incarnation. It also
// asks at an interval, because an engine can change its ranks while it runs.
type follower struct {
	cluster   rankEditor
	streams   func() []server.StreamStatus // of this node
	allowed   *server.AllowList
	transport http.RoundTripper
	log       *slog.Logger
	checks    map[string]*engineCheck // by worker
}

type engineCheck struct {
	confirmed uint64    // the incarnation in which the engine has responded, and no change was left to make; 0 = none
	asked     time.Time // when the last request began
	delay     time.Duration
	warned    string
}

// followEngines runs a follower for b's streams until ctx ends.
func (b *backend) followEngines(ctx context.Context, log *slog.Logger) {
	f := &follower{
		cluster:   b,
		streams:   b.Streams,
		allowed:   b.cfg.Router.Access.Engines,
		transport: &http.Transport{DisableKeepAlives: true},
		log:       log,
	}
	for transport.Sleep(ctx, followPoll) == nil {
		f.poll(ctx)
	}
}

func isFollowed(w catalog.Worker) bool {
	return catalog.HasMaintainer(w.Ranks[0].Maintainers, catalog.OperatorMaintainer) && w.Ranks[0].ServingURL != ""
}

func (f *follower) poll(ctx context.Context) {
	view := f.cluster.View()
	previous := f.checks
	f.checks = map[string]*engineCheck{}
	if !slices.ContainsFunc(view.Workers(), isFollowed) {
		return
	}
	recheck := max(recheckEvery, time.Duration(len(previous))*recheckPerEngine)
	var requests errgroup.Group
	requests.SetLimit(maxFollowRequests)
	for _, s := range f.streams() {
		w, ok := view.Worker(s.Instance)
		if !ok || w.Ranks[0].Rank != s.Rank || !isFollowed(w) {
			continue
		}
		c := previous[w.Name]
		if c == nil {
			c = &engineCheck{}
		}
		f.checks[w.Name] = c
		if s.State == server.StreamPending || s.State == server.StreamFailed { // as a stand-in's always is
			c.confirmed = 0
		}
		wait := c.delay
		if c.confirmed == w.Ranks[0].Incarnation {
			c.delay = 0
			wait = recheck
		}
		if time.Since(c.asked) >= wait {
			c.delay = min(max(2*c.delay, followPoll), maxFollowDelay)
			c.asked = time.Now()
			requests.Go(func() error {
				f.check(ctx, w, c)
				return nil
			})
		}
	}
	_ = requests.Wait() // check logs its errors
}

// check asks a worker's engine for its description, and follows it.
func (f *follower) check(ctx context.Context, w catalog.Worker, c *engineCheck) {
	d, err := f.describe(ctx, w.Ranks[0].Registration)
	if errors.Is(err, engineapi.ErrNoResponse) || ctx.Err() != nil {
		return
	}
	if engineapi.StatusOf(err) < http.StatusInternalServerError {
		c.confirmed = w.Ranks[0].Incarnation
	}
	if err != nil { // as from an engine that loads, stops, needs a key or reports no publishers
		f.log.Debug("cannot ask an engine for its description", "worker", w.Name, "error", err)
		return
	}
	err = f.follow(ctx, w, d)
	if err == nil || ctx.Err() != nil {
		return
	}
	c.confirmed = 0
	if err.Error() != c.warned {
		c.warned = err.Error()
		f.log.Warn("cannot follow an engine that has changed; if this lasts, unregister it and register it again", "worker", w.Name, "error", err)
	}
}

// describe needs no key for vLLM. The path of its weights is then unknown.
func (f *follower) describe(ctx context.Context, r catalog.Registration) (engineapi.Description, error) {
	u, err := api.ParseServingURL(r.ServingURL)
	if err != nil {
		return engineapi.Description{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, engineapi.DescribeTimeout)
	defer cancel()
	engine := engineapi.Engine{URL: u, Transport: f.transport}
	d, err := engine.Describe(ctx)
	if errors.Is(err, engineapi.ErrUnreported) { // the operator has given its ports
		engine.Ports = engineapi.Ports{Events: basePort(r.Endpoint, r.Rank), Replay: basePort(r.ReplayEndpoint, r.Rank)}
		if d, err = engine.Describe(ctx); d.BlockSize == 0 { // without metrics, its ranks are unknown
			return d, cmp.Or(err, engineapi.ErrUnreported)
		}
	}
	if errors.Is(err, engineapi.ErrUnauthorized) && len(d.Sources) > 0 {
		d.NameInMetrics, err = engine.NameInMetrics(ctx)
	}
	return d, err
}

// basePort returns the port of rank 0 for a rank's endpoint, or 0.
func basePort(endpoint string, rank uint32) uint16 {
	u, err := url.Parse(endpoint)
	if err != nil {
		return 0
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	if err != nil || port <= uint64(rank) {
		return 0
	}
	return uint16(port - uint64(rank))
}

// follow changes w, or the worker for which w stands in, to what its engine says. It keeps all other settings.
func (f *follower) follow(ctx context.Context, w catalog.Worker, d engineapi.Description) error {
	base := w.Ranks[0].Registration
	if now, ok := f.cluster.View().Worker(w.Name); !ok || now.Ranks[0].Registration != base { // an operator or a router was faster
		return nil
	}
	base = indexedFor(base)
	if indexed, ok := f.cluster.View().Worker(base.Worker); ok { // it outweighs a stand-in
		base = indexed.Ranks[0].Registration
	}
	wanted := followedRanks(base, d)
	for i := range wanted {
		if err := f.allowed.Check(&wanted[i]); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, engineapi.DescribeTimeout)
	defer cancel()
	if err := changeWorker(ctx, f.cluster, w, wanted); err != nil {
		return fmt.Errorf("register it as model %q: %w", wanted[0].Group.Model, err)
	}
	if now, _ := f.cluster.View().Worker(w.Name); !slices.Equal(registeredRanks(now), registeredRanks(w)) {
		first := wanted[0]
		f.log.Info("an engine has changed; registered it again", "worker", first.Worker, "model", first.Group.Model,
			"model_path", first.ModelPath, "block_size", first.BlockSize, "endpoint", first.Endpoint, "ranks", len(wanted))
	}
	return nil
}

// followedRanks applies the rule of package engineapi to a registration in the catalog's form.
func followedRanks(r catalog.Registration, d engineapi.Description) (ranks []catalog.Registration) {
	now := d.Follow(client.Registration{Model: r.Group.Model, BlockSize: r.BlockSize, Registration: api.Registration{
		Endpoint:      r.Endpoint,
		CountCopies:   r.CountCopies,
		NoFullReports: r.NoFullReports,
		ModelPath:     r.ModelPath,
		Capacity:      r.Capacity,
		Maintainers:   r.Maintainers,
	}})
	r.Group.Model = now.Model
	r.BlockSize = now.BlockSize
	r.ModelPath = now.ModelPath
	r.UntrackedGroups = now.UntrackedGroups
	r.Capacity = now.Capacity
	r.Maintainers = now.Maintainers
	for _, s := range d.Sources {
		r.Rank = s.Rank
		r.Endpoint = s.Endpoint
		r.ReplayEndpoint = s.Replay
		r.Topic = s.Topic
		ranks = append(ranks, r)
	}
	return ranks
}
