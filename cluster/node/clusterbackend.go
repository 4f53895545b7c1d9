package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

var (
	_ server.Cluster  = (*clusterBackend)(nil)
	_ server.Searcher = clusterSearcher{}
)

// clusterBackend implements server.Cluster for a cluster member. The embedded backend serves local
// state, and the rest comes from other nodes. Each field is immutable after construction or synchronizes itself.
type clusterBackend struct {
	backend
	m       *member.Member
	disk    *disk.Dir // the data directory
	gossip  *gossip.Gossip
	streams *streams  // the stream status of the whole cluster
	began   time.Time // when the node began to serve

	indexStats lastReading[indexer.Stats]
	traffic    lastReading[send.Stats]
	links      lastReading[map[string]link.PeerStats]

	peerLoads peerLoads
	deficits  deficitCache
}

func newClusterBackend(cfg Config, m *member.Member, dataDir *disk.Dir, g *gossip.Gossip) *clusterBackend {
	b := &clusterBackend{backend: backend{node: m.Node(), cfg: cfg}, m: m, disk: dataDir, gossip: g, began: time.Now()}
	b.streams = newStreams(cfg.Name, m, b.backend.Streams)
	b.exchangeLoads()
	return b
}

// NewSearcher implements server.Cluster.
func (b *clusterBackend) NewSearcher() server.Searcher {
	return clusterSearcher{b.m.Search().NewSearcher()}
}

type clusterSearcher struct{ *search.Searcher }

// Completeness implements server.Searcher.
func (s clusterSearcher) Completeness() (server.Completeness, error) {
	c, err := s.Marks()
	if err != nil {
		err = fmt.Errorf("%w: %w", server.ErrUnavailable, err)
	}
	out := server.Completeness{Partial: c.Partial, Stale: c.Stale, MapAge: c.MapAge}
	if c.Partial {
		out.AppendMissing = s.AppendMissing
	}
	return out, err
}

// DumpSlot implements server.Cluster.
func (b *clusterBackend) DumpSlot(ctx context.Context, g indexer.GroupID, s indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error {
	return b.m.Search().DumpSlot(ctx, g, s, incarnation, visit)
}

// Streams implements server.Cluster.
func (b *clusterBackend) Streams() []server.StreamStatus { return b.streams.all() }

// PauseStream implements server.Cluster.
func (b *clusterBackend) PauseStream(ctx context.Context, worker string, rank uint32) error {
	return b.streams.control(ctx, worker, rank, true)
}

// ResumeStream implements server.Cluster.
func (b *clusterBackend) ResumeStream(ctx context.Context, worker string, rank uint32) error {
	return b.streams.control(ctx, worker, rank, false)
}

// Register implements server.Cluster.
func (b *clusterBackend) Register(ctx context.Context, r catalog.Registration) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.backend.Register(ctx, r)) })
}

// Unregister implements server.Cluster.
func (b *clusterBackend) Unregister(ctx context.Context, u catalog.Unregistration) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.backend.Unregister(ctx, u)) })
}

// unavailable wraps every error except the catalog's rejections in server.ErrUnavailable. Such errors come
// from a Raft log that has no leader or no quorum.
func unavailable(err error) error {
	if err == nil || errors.Is(err, catalog.ErrConflict) || errors.Is(err, catalog.ErrNotFound) || errors.Is(err, catalog.ErrInvalid) || errors.Is(err, catalog.ErrExhausted) {
		return err
	}
	return fmt.Errorf("%w: %w", server.ErrUnavailable, err)
}

// Leave implements server.Cluster.
func (b *clusterBackend) Leave(ctx context.Context, name string) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return memberError(b.m.Control().BeginLeave(ctx, name)) })
}

// Remove implements server.Cluster.
func (b *clusterBackend) Remove(ctx context.Context, name string, force bool) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return memberError(b.m.Control().Remove(ctx, name, force)) })
}

// Snapshot implements server.Cluster.
func (b *clusterBackend) Snapshot(ctx context.Context) (api.Snapshot, error) {
	r, err := b.m.Snapshot(ctx)
	if errors.Is(err, member.ErrSaving) || errors.Is(err, member.ErrNoDir) {
		err = fmt.Errorf("%w: %w", catalog.ErrConflict, err)
	}
	return api.Snapshot{Path: r.Path, Bytes: r.Bytes, Slots: r.Slots, Copies: r.Replicas, Blocks: r.Blocks, Seconds: r.Took.Seconds()}, err
}

// kindError adds a sentinel that the router recognizes to an error, without changing the error's text.
type kindError struct{ kind, error error }

func (k kindError) Error() string   { return k.error.Error() }
func (k kindError) Unwrap() []error { return []error{k.kind, k.error} }

func memberError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, control.ErrNotMember):
		return kindError{catalog.ErrNotFound, err}
	case errors.Is(err, control.ErrAlive), errors.Is(err, control.ErrDead), errors.Is(err, control.ErrMajority), errors.Is(err, state.ErrRefused):
		return kindError{catalog.ErrConflict, err}
	}
	return fmt.Errorf("%w: %w", server.ErrUnavailable, err)
}
