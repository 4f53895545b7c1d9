package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

var _ server.Cluster = (*backend)(nil)

// backend implements server.Cluster for a standalone node. Its fields are immutable after
// construction.
type backend struct {
	node *local.Node
	cfg  Config

	meter  loadMeter                     // synchronizes itself
	router atomic.Pointer[server.Router] // nil until the node serves

	refusals atomic.Pointer[[]refusal] // of --workers; nil until those have been tried
}

func (b *backend) View() *catalog.View  { return b.node.View().Catalog }
func (b *backend) Layout() shard.Layout { return b.node.Layout() }
func (b *backend) Bigram(g uint32) bool { return b.node.Bigram(g) }
func (b *backend) NewSearcher() server.Searcher {
	return server.NewLocalSearcher(b.node.Index().NewReader(), func() uint64 { return b.node.View().Index })
}

func (b *backend) Register(ctx context.Context, r catalog.Registration) error {
	return b.node.Register(ctx, r)
}

func (b *backend) Replace(ctx context.Context, r catalog.Registration, incarnation uint64) error {
	return b.node.Replace(ctx, r, incarnation)
}

func (b *backend) Unregister(ctx context.Context, u catalog.Unregistration) error {
	return b.node.Unregister(ctx, u)
}

func (b *backend) PauseStream(ctx context.Context, worker string, rank uint32) error {
	return b.node.Ingest().Pause(ctx, worker, rank)
}

func (b *backend) ResumeStream(ctx context.Context, worker string, rank uint32) error {
	return b.node.Ingest().Resume(ctx, worker, rank)
}

func (b *backend) DumpSlot(ctx context.Context, g indexer.GroupID, s indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error {
	// The index copies a stretch before the callback runs. If the incarnation still holds the slot at that
	// point, the stretch belongs to it and not to a later user of the slot ID.
	own := func(x indexer.Extent) error {
		if group, ok := b.View().GroupByID(uint32(g)); ok {
			if h, _ := group.Holder(uint32(s)); h.Incarnation == incarnation {
				return visit(x)
			}
		}
		return nil
	}
	partitions := make([]indexer.PartitionID, b.node.Layout().Partitions)
	for p := range partitions {
		partitions[p] = indexer.PartitionID(p)
	}
	occupied, err := b.node.Index().Occupied(ctx, g, s, partitions)
	if err != nil {
		return err
	}
	for _, p := range partitions {
		if !occupied[p] {
			continue
		}
		if err := b.node.Index().Dump(ctx, g, p, s, own); err != nil {
			return err
		}
	}
	return nil
}

// Leave implements server.Cluster.
func (b *backend) Leave(_ context.Context, name string) error {
	if _, ok := b.node.View().Member(name); !ok {
		return fmt.Errorf("member %s: %w", name, catalog.ErrNotFound)
	}
	return fmt.Errorf("%w: %s is the only member: stop it instead", catalog.ErrConflict, name)
}

// Remove implements server.Cluster.
func (b *backend) Remove(ctx context.Context, name string, _ bool) error { return b.Leave(ctx, name) }

// Replicas implements server.Cluster.
func (*backend) Replicas() int { return 1 }

// SetReplicas implements server.Cluster.
func (*backend) SetReplicas(context.Context, int) error {
	return kindError{catalog.ErrConflict, errors.New("a standalone node has one replica; start it with --data to form a cluster")}
}

// A standalone node has no peers to lose, and always commits its doubts.

func (*backend) Staleness() (server.Completeness, error) { return server.Completeness{}, nil }
func (*backend) EventsLost(uint32) api.EventsLost        { return api.EventsLost{} }
func (*backend) Isolation() (reason, cause string)       { return "", "" }
func (*backend) CutLinks() []api.CutLink                 { return nil }
func (*backend) RelayReport([]byte, bool)                {}
func (*backend) CutOff() bool                            { return false }

// Snapshot implements server.Cluster.
func (b *backend) Snapshot(context.Context) (api.Snapshot, error) {
	return api.Snapshot{}, fmt.Errorf("%w: this node has no data directory; start it with --data", catalog.ErrConflict)
}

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
		Instance: s.Worker, Rank: r.Rank, Group: uint32(s.Group), State: server.StreamState(r.State.String()), LastError: r.LastError,
		Registered: now.Sub(s.Opened), LastEvent: -1, Incarnation: r.Incarnation, Sequence: -1, Acknowledged: -1, Batches: r.Counters.Batches, Gaps: s.Counters.Gaps, Replays: s.Counters.Replays,
		Incarnations: 1 + r.Counters.Incarnations, Inherited: r.Counters.Inherited, Loose: r.Counters.InheritedLoose, Orphans: r.Translator.Orphans, OrphanBytes: r.Translator.OrphanBytes, OrphansLost: r.Counters.OrphansLost, Held: r.Translator.Held,
		Degraded: r.Degraded, Refused: r.Translator.Refused, Lag: r.Lag, Warnings: r.Warnings, Notes: r.Notes, Losses: s.Counters.Losses,
		Rejected: map[string]uint64{}, RejectedBlocks: map[string]uint64{},
		Healed: r.Counters.Healed, Unresolved: r.Unresolved, Unhealed: r.Unhealed, CanReplay: r.CanReplay, ReplayDepth: r.ReplayDepth,
		SinceCleared: age(now, r.LastCleared), SinceShed: age(now, r.LastShed), ReplaySilent: r.ReplaySilent, Oversized: r.Oversized,
		UnknownEvents: r.UnknownEvents, Gapped: r.Gapped, Unusable: r.Unusable, Lacking: r.Lacking, ErrorKind: r.ErrorKind,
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
	out.BlockSizeMismatches, out.SeenBlockSize = r.Counters.Events[event.Stored][stream.WrongBlockSize], r.WrongBlockSize
	return out
}

// age returns the time since t. It is 0 only for the zero time.
func age(now, t time.Time) time.Duration {
	if t.IsZero() {
		return 0
	}
	return max(1, now.Sub(t))
}
