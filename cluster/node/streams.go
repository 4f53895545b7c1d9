package node

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
)

// Streams implements server.Cluster.
func (b *backend) Streams() []server.StreamStatus {
	now := time.Now()
	sources := b.node.Ingest().Status()
	out := make([]server.StreamStatus, 0, len(sources))
	for _, s := range sources {
		for i := range s.Ranks {
			out = append(out, streamStatus(now, s, &s.Ranks[i]))
		}
	}
	return out
}

func streamStatus(now time.Time, s *stream.SourceStatus, r *stream.RankStatus) server.StreamStatus {
	out := server.StreamStatus{
		Instance:       s.Worker,
		Rank:           r.Rank,
		Group:          uint32(s.Group),
		State:          server.StreamState(r.State.String()),
		LastError:      r.LastError,
		Registered:     now.Sub(s.Opened),
		LastEvent:      -1,
		Incarnation:    r.Incarnation,
		Sequence:       -1,
		Acknowledged:   -1,
		Batches:        r.Counters.Batches,
		Removals:       r.Counters.Events[event.Removed][stream.Applied],
		Resets:         r.Counters.Events[event.Cleared][stream.Applied],
		Gaps:           s.Counters.Gaps,
		Replays:        s.Counters.Replays,
		Incarnations:   1 + r.Counters.Incarnations,
		Inherited:      r.Counters.Inherited,
		Loose:          r.Counters.InheritedLoose,
		Orphans:        r.Translator.Orphans,
		OrphanBytes:    r.Translator.OrphanBytes,
		OrphansLost:    r.Counters.OrphansLost,
		Held:           r.Translator.Held,
		Degraded:       r.Degraded,
		Refused:        r.Translator.Refused,
		Lag:            r.Lag,
		Warnings:       r.Warnings,
		Notes:          r.Notes,
		Losses:         s.Counters.Losses,
		Rejected:       map[string]uint64{},
		RejectedBlocks: map[string]uint64{},
		Healed:         r.Counters.Healed,
		Unresolved:     r.Unresolved,
		Unhealed:       r.Unhealed,
		CanReplay:      r.CanReplay,
		ReplayDepth:    r.ReplayDepth,
		SinceCleared:   age(now, r.LastCleared),
		SinceShed:      age(now, r.LastShed),
		ReplaySilent:   r.ReplaySilent,
		Oversized:      r.Oversized,
		UnknownEvents:  r.UnknownEvents,
		Gapped:         r.Gapped,
		Unusable:       r.Unusable,
		Lacking:        r.Lacking,
		ErrorKind:      r.ErrorKind,
	}
	if r.Recovered { // the warning ends with the doubt
		out.SinceCleared = 0
	}
	if out.LastError == "" {
		out.LastError = s.LastError
	}
	if strings.HasPrefix(s.Endpoint, api.UnindexedEndpoint) { // a stand-in has no socket, which is no fault
		out.State = server.StreamPending
		out.LastError = ""
		out.ErrorKind = ""
	}
	if r.HasSequence {
		out.Sequence = int64(min(r.Sequence, math.MaxInt64))
	}
	if r.HasAcknowledged {
		out.Acknowledged = int64(min(r.Acknowledged, math.MaxInt64))
	}
	if !r.LastEvent.IsZero() {
		out.LastEvent = now.Sub(r.LastEvent)
	}
	for kind := range r.Counters.Events {
		for result, n := range r.Counters.Events[kind] {
			out.Events += n
			if res := stream.Result(result); n > 0 && (res == stream.Rejected || res == stream.Refused || res == stream.OtherGroup || res == stream.WrongBlockSize) {
				out.Rejected[res.String()] += n
			}
		}
	}
	for reason, n := range r.Counters.Skipped {
		if n > 0 {
			out.Rejected[event.SkipReason(reason).String()] += uint64(n)
		}
	}
	for reason, n := range map[string]uint64{"unplaced_chunk": r.Counters.UnplacedChunks, "partial_chunk": r.Counters.PartialChunks} {
		if n > 0 {
			out.Rejected[reason] = n
		}
	}
	for reason, n := range map[string]uint64{
		stream.OtherGroup.String(): r.Counters.OtherGroupBlocks, stream.WrongBlockSize.String(): r.Counters.WrongSizeBlocks,
		"uncredited": r.Counters.Uncredited, "expired": r.Counters.Expired, server.RejectedShed: r.Counters.Shed,
	} {
		if n > 0 {
			out.RejectedBlocks[reason] = n
		}
	}
	out.BlockSizeMismatches = r.Counters.Events[event.Stored][stream.WrongBlockSize]
	out.SeenBlockSize = r.WrongBlockSize
	return out
}

// age returns the time since t. It is 0 only for the zero time.
func age(now, t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(1, now.Sub(t))
}

// streams reports and controls the streams of the whole cluster. Each stream has one ingest node, but any
// node may receive a request about it. The fields outside mu are immutable after construction.
type streams struct {
	name string // this node
	m    *member.Member
	own  func() []server.StreamStatus // returns the streams that this node ingests
	mu   struct {
		sync.Mutex                       // guards last and at; not held during RPCs
		last       []server.StreamStatus // cached result of remote
		at         time.Time             // when last was fetched
	}
}

// RPC methods for streams. Requests and responses are msgpack.
const (
	methodStreams   = "node.streams"   // nothing -> []server.StreamStatus
	methodPositions = "node.positions" // nothing -> []streamPosition
	methodControl   = "node.stream"    // streamControl -> nothing
)

type streamControl struct {
	Worker string `msgpack:"Instance"`
	Rank   uint32 `msgpack:"Rank"`
	Pause  bool   `msgpack:"Pause"`
}

const (
	// streamsCacheTTL is how long the streams of other nodes are cached.
	streamsCacheTTL = 250 * time.Millisecond
	// degradedAgePerSource lets one count use the streams that were fetched for the rest of a large fleet's status.
	degradedAgePerSource = 200 * time.Microsecond
	// streamsTimeout bounds the wait for another node.
	streamsTimeout = time.Second
)

func newStreams(name string, m *member.Member, own func() []server.StreamStatus) *streams {
	s := &streams{name: name, m: m, own: own}
	m.Handle(methodStreams, func(context.Context, string, []byte) ([]byte, error) {
		return encodeStreams(s.local())
	})
	m.Handle(methodPositions, func(context.Context, string, []byte) ([]byte, error) { return msgpack.Marshal(s.ownPositions()) })
	m.Handle(methodControl, func(ctx context.Context, _ string, req []byte) ([]byte, error) {
		var c streamControl
		if err := msgpack.Unmarshal(req, &c); err != nil {
			return nil, fmt.Errorf("decode: %w", err)
		}
		return nil, s.controlLocal(ctx, c)
	})
	return s
}

// encodeStreams omits the empty fields, which most are.
func encodeStreams(streams []server.StreamStatus) ([]byte, error) {
	var out bytes.Buffer
	e := msgpack.NewEncoder(&out)
	e.UseCompactInts(true)
	e.SetOmitEmpty(true)
	err := e.Encode(streams)
	return out.Bytes(), err
}

func (s *streams) local() []server.StreamStatus {
	own := s.own()
	for i := range own {
		own[i].IngestNode = s.name
	}
	return own
}

func (s *streams) controlLocal(ctx context.Context, c streamControl) error {
	if c.Pause {
		return s.m.Node().Ingest().Pause(ctx, c.Worker, c.Rank)
	}
	return s.m.Node().Ingest().Resume(ctx, c.Worker, c.Rank)
}

// control pauses or resumes a stream at its ingest node.
func (s *streams) control(ctx context.Context, worker string, rank uint32, pause bool) error {
	c := streamControl{worker, rank, pause}
	ingestNode := s.name
	v := s.m.Node().View()
	w, _ := v.Catalog.Worker(worker)
	for _, r := range w.Ranks {
		if src, ok := v.Catalog.SlotSource(w.Group.ID, r.Slot); ok && r.Rank == rank {
			ingestNode = v.Assignment(src.ID).Node
		}
	}
	if ingestNode == s.name {
		return s.controlLocal(ctx, c)
	}
	req, err := msgpack.Marshal(c)
	if err != nil {
		return err
	}
	_, err = s.m.Call(ctx, ingestNode, methodControl, req)
	return err
}

// all returns the streams of every node. Local ones are never cached: they feed counters, and
// a slow refresh could replace newer values with older ones.
func (s *streams) all() []server.StreamStatus {
	return slices.Concat(s.remote(streamsCacheTTL), s.local())
}

// degraded counts the ranks in all that lost events and kept their blocks.
func (s *streams) degraded() (n int) {
	sources := s.m.Node().View().Catalog.NumSources()
	remote := s.remote(max(streamsCacheTTL, time.Duration(sources)*degradedAgePerSource))
	for i := range remote {
		if remote[i].Degraded != "" {
			n++
		}
	}
	for _, source := range s.m.Node().Ingest().Status() {
		for i := range source.Ranks {
			if source.Ranks[i].Degraded != "" {
				n++
			}
		}
	}
	return n
}

// remote asks the other ingest nodes; the result must not be modified. The ranks of a node
// that does not respond in time are missing, and are shown as pending.
func (s *streams) remote(maxAge time.Duration) []server.StreamStatus {
	s.mu.Lock()
	if time.Since(s.mu.at) < maxAge {
		defer s.mu.Unlock()
		return s.mu.last
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), streamsTimeout)
	defer cancel()
	out := slices.Concat(slices.Collect(maps.Values(callAll[[]server.StreamStatus](ctx, s.m, s.ingestPeers(), methodStreams, nil)))...)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.last, s.mu.at = out, time.Now()
	return out
}

// ingestPeers returns the other live ingest nodes.
func (s *streams) ingestPeers() (names []string) {
	v := s.m.Node().View()
	for _, m := range v.Members {
		if m.Name != s.name && v.Workload(m.Name).Sources > 0 && s.m.Alive(m.Name) {
			names = append(names, m.Name)
		}
	}
	return names
}

// streamPosition is how far a rank with a replay endpoint has been read.
type streamPosition struct {
	_msgpack    struct{} `msgpack:",as_array"` //lint:ignore U1000 read by reflection
	Worker      string   `msgpack:"Instance"`
	Rank        uint32   `msgpack:"Rank"`
	Incarnation uint64   `msgpack:"Life"`
	Sequence    uint64   `msgpack:"Sequence"`
	ReplayDepth uint64   `msgpack:"ReplayDepth"`
}

func (s *streams) ownPositions() []streamPosition { return positionsOf(s.m.Node().Ingest().Status()) }

func positionsOf(sources []*stream.SourceStatus) (out []streamPosition) {
	for _, source := range sources {
		for i := range source.Ranks {
			if r := &source.Ranks[i]; r.CanReplay && r.HasSequence {
				out = append(out, streamPosition{Worker: source.Worker, Rank: r.Rank, Incarnation: r.Incarnation, Sequence: r.Sequence, ReplayDepth: r.ReplayDepth})
			}
		}
	}
	return out
}

// positions returns those of every node. Unlike all, it is cheap enough to poll.
func (s *streams) positions(ctx context.Context) []streamPosition {
	ctx, cancel := context.WithTimeout(ctx, streamsTimeout)
	defer cancel()
	all := s.ownPositions()
	for _, theirs := range callAll[[]streamPosition](ctx, s.m, s.ingestPeers(), methodPositions, nil) {
		all = append(all, theirs...)
	}
	return all
}
