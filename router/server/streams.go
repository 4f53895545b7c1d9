package server

import (
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// rankStreams has the status of every rank that an ingest node reports. A nil value has none.
type rankStreams map[streamKey]*StreamStatus

// streamKey identifies a rank in maps of stream status.
type streamKey struct {
	instance string
	rank     uint32
}

// byRank indexes a list of streams, and adds to its elements what only the catalog shows.
func byRank(all []StreamStatus, view *catalog.View) rankStreams {
	streams := make(rankStreams, len(all))
	for i := range all {
		streams[streamKey{all[i].Instance, all[i].Rank}] = &all[i]
	}
	seen := endpoints{publishers: map[publisher]string{}, replays: map[string]catalog.Source{}}
	for _, source := range view.Sources() {
		shares := seen.conflict(source)
		seen.add(source)
		for _, rank := range source.Ranks {
			s := streams.of(source.Worker, rank.Rank)
			if s == nil {
				continue
			}
			s.shares = shares
			if source.Group.Joining(rank.Slot) {
				s.showJoining()
			}
		}
	}
	return streams
}

// of returns the status of a rank, or nil.
func (m rankStreams) of(instance string, rank uint32) *StreamStatus {
	return m[streamKey{instance, rank}]
}

// state returns the state of a rank's stream. It is pending until an ingest node reports it.
func (m rankStreams) state(instance string, rank uint32) StreamState {
	if s := m.of(instance, rank); s != nil {
		return s.State
	}
	return StreamPending
}

// showJoining keeps the status from promising blocks that responses do not credit yet.
func (s *StreamStatus) showJoining() {
	s.Acknowledged = -1
	if s.State == StreamActive && s.Batches > 0 {
		s.State = StreamCatchingUp
	}
	s.joining = s.State == StreamBuffering || s.State == StreamCatchingUp
	if s.joining {
		s.Notes = append(slices.Clip(s.Notes), query.JoiningText)
	}
}

type publisher struct{ endpoint, topic string }

// endpoints finds workers that are registered with each other's endpoints.
type endpoints struct {
	publishers map[publisher]string      // to the worker
	replays    map[string]catalog.Source // by replay endpoint
}

func (e endpoints) add(s catalog.Source) {
	e.publishers[publisher{s.Endpoint, s.Topic}] = s.Worker
	if s.ReplayEndpoint != "" && !s.IsDynamo() { // Dynamo's workers in one process share a port
		e.replays[s.ReplayEndpoint] = s
	}
}

// conflict returns a warning about an earlier source that shares an endpoint with s, or "".
func (e endpoints) conflict(s catalog.Source) string {
	if other := e.publishers[publisher{s.Endpoint, s.Topic}]; other != "" && other != s.Worker && !s.Ranks[0].IsPool() { // models share a pool
		return fmt.Sprintf("worker %s is registered at the same endpoint: both get the same engine's blocks", other)
	}
	if other, ok := e.replays[s.ReplayEndpoint]; ok && other.Worker != s.Worker && other.Endpoint != s.Endpoint {
		return fmt.Sprintf("worker %s has another endpoint and the same replay endpoint %s: one of them gets the other's blocks",
			other.Worker, s.ReplayEndpoint)
	}
	return ""
}
