package server

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func (r *Router) streamsByRank() rankStreams {
	return byRank(r.cluster.Streams(), r.cluster.View())
}

// workers serves GET /workers. Dynamo's fields come first, in Dynamo's order. Additional fields follow, mostly
// in the listeners.
func (c *call) workers() error {
	params, err := c.params()
	if err != nil {
		return err
	}
	routing, err := viewOf(params)
	if err != nil {
		return err
	}
	withStreams, err := wantsStreams(params)
	if err != nil {
		return err
	}
	if !withStreams {
		return c.respondWorkers(c.router.describeWorkers(c.router.cluster.View(), nil, params))
	}
	if routing {
		if err := c.require(auth.Query, "the routing view"); err != nil {
			return err
		}
		return c.routingView(params)
	}
	survey, err := c.router.listings.survey(c.r.Context(), c.router)
	if err != nil {
		return err
	}
	filtered := params.Has("model_name") || params.Has("routing_group") || params.Has("instance_id")
	if filtered || !c.mayQuery() {
		return c.respondWorkers(c.router.describeWorkers(survey.view, survey.streams, params))
	}
	body, err := survey.listing()
	if err == nil {
		c.json(http.StatusOK, body)
	}
	return err
}

// mayQuery reports whether an admitted caller has the role query, unlike a scraper or a client of the anonymous APIs.
func (c *call) mayQuery() bool {
	a := &c.router.guard.access
	return !a.Closed || a.admitsWhenClosed(c.r, c.caller, demand{role: auth.Query})
}

func (c *call) respondWorkers(workers []api.Worker) error {
	if !c.mayQuery() {
		for _, w := range workers {
			for rank, l := range w.Listeners {
				l.Salt = ""
				w.Listeners[rank] = l
			}
		}
	}
	return c.respond(http.StatusOK, workers)
}

// wantsStreams returns whether a request for the worker list needs the streams' states, which all nodes must supply.
func wantsStreams(params url.Values) (bool, error) {
	switch text := params.Get("streams"); text {
	case "", "true":
		return true, nil
	case "false":
		return false, nil
	default:
		return false, &apiError{
			status: http.StatusBadRequest,
			text:   fmt.Sprintf("invalid streams %.80q: expected true or false", text),
			field:  "streams",
		}
	}
}

// describeWorkers lists the workers that params select. Without streams, it reads the catalog alone.
func (r *Router) describeWorkers(view *catalog.View, streams rankStreams, params url.Values) []api.Worker {
	workers := []api.Worker{}
	for w := range selectedWorkers(view, params) {
		workers = append(workers, r.listWorker(w, streams))
	}
	return workers
}

func selected(params url.Values, model, group string) bool {
	return admits(params, "model_name", model) && admits(params, "routing_group", group)
}

// admits reports whether a filter is absent or has the value.
func admits(params url.Values, filter, value string) bool {
	return !params.Has(filter) || params.Get(filter) == value
}

func (r *Router) describeCatalog(view *catalog.View, streams rankStreams) []api.Worker {
	workers := view.Workers()
	out := make([]api.Worker, len(workers))
	for i, w := range workers {
		out[i] = r.listWorker(w, streams)
	}
	return out
}

// listWorker adds to describeWorker what routers do not need. A node without a key serves only loopback, where
// scrapers see the IDs themselves.
func (r *Router) listWorker(w catalog.Worker, streams rankStreams) api.Worker {
	worker := r.describeWorker(w, streams)
	if r.cfg.Access.Derived != nil {
		worker.MetricsID = r.metricsID(w)
	}
	return worker
}

func (r *Router) describeWorker(w catalog.Worker, streams rankStreams) api.Worker {
	worker := api.Worker{
		Instance:    api.ID(w.Name),
		Source:      "zmq",
		Model:       w.Group.Key.Model,
		Group:       w.Group.Key.RoutingGroup,
		BlockSize:   w.Group.BlockSize,
		Endpoints:   map[string]string{},
		Listeners:   map[string]api.Listener{},
		Draining:    w.Drainers != 0,
		DrainedBy:   drainerNames(w.Drainers),
		DrainPeriod: describePeriod(w.Period),
	}
	var states []StreamState
	for _, rank := range w.Ranks {
		states = append(states, streams.state(w.Name, rank.Rank))
		worker.Endpoints[rankKey(rank.Rank)] = rank.Endpoint
		worker.Listeners[rankKey(rank.Rank)] = r.describeListener(w, rank, streams.of(w.Name, rank.Rank))
	}
	worker.Status = string(aggregate(states))
	return worker
}

// describeListener describes one rank; s is nil while no ingest node reports it.
func (r *Router) describeListener(w catalog.Worker, rank catalog.Rank, s *StreamStatus) api.Listener {
	l := api.Listener{
		Status:      string(StreamPending),
		Type:        rank.EngineType,
		HashProfile: query.ProfileOf(rank.Registration).Describe(),
		Discovered:  rank.Discovered,
		Doubts:      r.doubtsOf(w.Group, &rank),
		Registration: api.Registration{
			Endpoint:           rank.Endpoint,
			Replay:             rank.ReplayEndpoint,
			Topic:              rank.Topic,
			Lora:               rank.Lora,
			Salt:               rank.Salt,
			CountCopies:        rank.CountCopies,
			ServingURL:         rank.ServingURL,
			PullAddress:        rank.PullAddress,
			NoFullReports:      rank.NoFullReports,
			DynamoPublisher:    rank.DynamoPublisher,
			DynamoRecoveryPath: rank.DynamoRecoveryPath,
			Pool:               api.ID(rank.Pool),
			PoolURL:            rank.PoolURL,
			PoolModel:          rank.PoolModel,
			PoolParts:          rank.PoolParts,
			PoolStandbys:       rank.PoolStandbys,
			ModelPath:          rank.ModelPath,
			UntrackedGroups:    rank.UntrackedGroups,
			Capacity:           rank.Capacity,
			UnindexedReason:    rank.UnindexedReason,
			Maintainers:        rank.Maintainers,
		},
	}
	if s == nil {
		return l
	}
	l.Status = string(s.State)
	l.Reader = s.IngestNode
	l.LastError = s.LastError
	l.ErrorKind = s.ErrorKind
	l.Stream = describeStream(rank, s)
	l.Degraded = s.Degraded
	l.Notes = s.Notes
	for _, x := range r.warnings(w, rank, s) {
		l.Warnings = append(l.Warnings, x.text)
		l.WarningKinds = append(l.WarningKinds, x.kind)
	}
	return l
}

func describeStream(rank catalog.Rank, s *StreamStatus) *api.Stream {
	out := &api.Stream{
		Batches:       s.Batches,
		Events:        s.Events,
		Gaps:          s.Gaps,
		Losses:        s.Losses,
		Replays:       s.Replays,
		Lives:         s.Incarnations,
		Orphans:       s.Orphans,
		OrphanBytes:   s.OrphanBytes,
		Mismatches:    s.BlockSizeMismatches,
		Held:          blocksByTier(s.Held),
		Rejected:      countsOrEmpty(s.Rejected),
		LagUs:         uint64(max(0, s.Lag.Microseconds())),
		RecentlyShed:  recent(s.SinceShed),
		LackingBlocks: s.Lacking,
	}
	if s.LastEvent >= 0 {
		out.LastEventAgeMs = new(uint64(s.LastEvent.Milliseconds()))
	}
	if s.Incarnation == rank.Incarnation { // otherwise the sequences belong to an earlier incarnation
		out.Sequence = ifKnown(s.Sequence)
		out.Acknowledged = ifKnown(s.Acknowledged)
	}
	return out
}

func rankKey(rank uint32) string { return strconv.FormatUint(uint64(rank), 10) }

// aggregate returns the state of a worker from those of its ranks.
func aggregate(states []StreamState) StreamState {
	for _, s := range streamStates {
		if slices.Contains(states, s) {
			return s
		}
	}
	return StreamPending
}
