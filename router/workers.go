package router

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// streamKey identifies a rank in maps of stream status.
type streamKey struct {
	instance string
	rank     uint32
}

func (r *Router) streamsByRank() map[streamKey]*StreamStatus {
	all := r.cluster.Streams()
	m := make(map[streamKey]*StreamStatus, len(all))
	for i := range all {
		m[streamKey{all[i].Instance, all[i].Rank}] = &all[i]
	}
	type publisher struct{ endpoint, topic string }
	publishers, replays := map[publisher]string{}, map[string]catalog.Source{}
	view := r.cluster.View()
	for _, src := range view.Sources() {
		at, shares := publisher{src.Endpoint, src.Topic}, ""
		if other := publishers[at]; other != "" && other != src.Instance {
			shares = fmt.Sprintf("worker %s is registered at the same endpoint: both get the same engine's blocks", other)
		} else if other, ok := replays[src.ReplayEndpoint]; ok && other.Instance != src.Instance && other.Endpoint != src.Endpoint {
			shares = fmt.Sprintf("worker %s has another endpoint and the same replay endpoint %s: one of them gets the other's blocks", other.Instance, src.ReplayEndpoint)
		}
		publishers[at] = src.Instance
		if src.ReplayEndpoint != "" && !src.IsDynamo() { // Dynamo's workers in one process share a port
			replays[src.ReplayEndpoint] = src
		}
		for _, rank := range src.Ranks {
			if s := m[streamKey{src.Instance, rank.Rank}]; s != nil {
				if s.shares = shares; isJoining(view, src.Group.ID, rank) {
					s.showJoining()
				}
			}
		}
	}
	return m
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
	if routing {
		return c.routingView(params)
	}
	return c.respond(http.StatusOK, filterWorkers(c.router.describeWorkers(), params))
}

func filterWorkers(workers []api.Worker, params url.Values) []api.Worker {
	return slices.DeleteFunc(workers, func(w api.Worker) bool { return !selected(params, w.Model, w.Group) })
}

func selected(params url.Values, model, group string) bool {
	keep := func(name, value string) bool { return !params.Has(name) || params.Get(name) == value }
	return keep("model_name", model) && keep("routing_group", group)
}

func (r *Router) describeWorkers() []api.Worker {
	streams := r.streamsByRank()
	return r.describeCatalog(r.cluster.View(), streams)
}

func (r *Router) describeCatalog(view *catalog.View, streams map[streamKey]*StreamStatus) []api.Worker {
	workers := view.Workers()
	out := make([]api.Worker, 0, len(workers))
	for _, w := range workers {
		worker := api.Worker{
			Instance: api.ID(w.Instance), Source: "zmq", Model: w.Group.Key.Model, Group: w.Group.Key.RoutingGroup,
			BlockSize: w.Group.BlockSize, Endpoints: map[string]string{}, Listeners: map[string]api.Listener{},
			Draining: w.Drainers != 0, DrainedBy: drainerNames(w.Drainers),
		}
		var states []StreamState
		for _, rank := range w.Ranks {
			states = append(states, stateOf(streams, rank, w))
			worker.Endpoints[rankKey(rank.Rank)] = rank.Endpoint
			worker.Listeners[rankKey(rank.Rank)] = r.describeListener(w, rank, streams[streamKey{w.Instance, rank.Rank}])
		}
		worker.Status = string(aggregate(states))
		out = append(out, worker)
	}
	return out
}

// describeListener describes one rank; s is nil while no ingest node reports it.
func (r *Router) describeListener(w catalog.Worker, rank catalog.Rank, s *StreamStatus) api.Listener {
	l := api.Listener{Status: string(StreamPending), Registration: api.Registration{
		Endpoint: rank.Endpoint, Replay: rank.ReplayEndpoint, Topic: rank.Topic, Lora: rank.Lora, Salt: rank.Salt, CountCopies: rank.CountCopies,
		ServingURL: rank.ServingURL, NoFullReports: rank.NoFullReports,
		DynamoPublisher: rank.DynamoPublisher, DynamoRecoveryPath: rank.DynamoRecoveryPath,
	}}
	l.Type, l.HashProfile, l.Discovered = rank.EngineType, describeProfile(rank.Registration), rank.Discovered
	if s == nil {
		return l
	}
	l.Status, l.Reader, l.LastError = string(s.State), s.Reader, s.LastError
	l.Stream, l.Degraded, l.Notes = describeStream(rank, s), s.Degraded, s.Notes
	for _, x := range r.warnings(w, rank, s) {
		l.Warnings, l.WarningKinds = append(l.Warnings, x.text), append(l.WarningKinds, x.kind)
	}
	return l
}

// stateOf returns the state of a rank's stream. It is pending until an ingest node reports it.
func stateOf(streams map[streamKey]*StreamStatus, rank catalog.Rank, w catalog.Worker) StreamState {
	if s := streams[streamKey{w.Instance, rank.Rank}]; s != nil {
		return s.State
	}
	return StreamPending
}

func describeStream(rank catalog.Rank, s *StreamStatus) *api.Stream {
	out := &api.Stream{
		Batches: s.Batches, Events: s.Events, Gaps: s.Gaps, Losses: s.Losses, Replays: s.Replays, Lives: s.Lives,
		Orphans: s.Orphans, OrphanBytes: s.OrphanBytes, Mismatches: s.BlockSizeMismatches,
		Held: blocksByTier(s.Held), Rejected: countsOrEmpty(s.Rejected), LagUs: uint64(max(0, s.Lag.Microseconds())),
		RecentlyShed: recent(s.SinceShed), LackingBlocks: s.Lacking,
	}
	if s.LastEvent >= 0 {
		out.LastEventAgeMs = new(uint64(s.LastEvent.Milliseconds()))
	}
	if s.Life == rank.Life { // otherwise the sequences belong to an earlier incarnation
		out.Sequence, out.Acknowledged = ifKnown(s.Sequence), ifKnown(s.Acknowledged)
	}
	return out
}
