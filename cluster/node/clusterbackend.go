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

var _ server.Cluster = (*clusterBackend)(nil)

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
	return b.m.Search().NewSearcher()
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

// CatchUp implements server.Cluster.
func (b *clusterBackend) CatchUp(ctx context.Context) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.node.CatchUp(ctx)) })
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

// kindError adds a sentinel that the HTTP server recognizes to an error, without changing the error's text.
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

// DrainWorker implements server.Cluster.
func (b *clusterBackend) DrainWorker(ctx context.Context, d catalog.Drain) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.backend.DrainWorker(ctx, d)) })
}

// Replicas implements server.Cluster.
func (b *clusterBackend) Replicas() int { return b.node.View().Cluster.Replicas }

// SetReplicas implements server.Cluster.
func (b *clusterBackend) SetReplicas(ctx context.Context, n int) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return memberError(b.m.Control().SetReplicas(ctx, n)) })
}

const (
	// commitTimeout bounds an operation that needs a Raft commit. It is longer than an election and shorter
	// than client timeouts.
	commitTimeout = 15 * time.Second
	// noQuorumTimeout replaces commitTimeout while a quorum of voters is dead. Unlike an election, that
	// condition does not end by itself.
	noQuorumTimeout = 2 * time.Second
	// quorumPoll is how often the quorum is checked once noQuorumTimeout has passed.
	quorumPoll = 200 * time.Millisecond
)

// awaitCommit runs do, which needs a Raft commit, under the timeouts above. If one expires, the error names
// what the cluster lacks: a quorum or a leader.
func awaitCommit(ctx context.Context, quorum func() control.Quorum, do func(context.Context) error) error {
	dctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	go func() {
		for wait := noQuorumTimeout; ; wait = quorumPoll {
			select {
			case <-dctx.Done():
				return
			case <-time.After(wait):
			}
			if q := quorum(); q.Alive < q.Needed {
				cancel()
			}
		}
	}()
	err := do(dctx)
	if err == nil || dctx.Err() == nil || ctx.Err() != nil {
		return err
	}
	if lack := quorum().Lack(); lack != "" {
		return fmt.Errorf("%w: cannot confirm Raft commit: %s; once the cluster recovers, check whether the change was applied before retrying", server.ErrUnavailable, lack)
	}
	return err
}

// Staleness implements server.Cluster.
func (b *clusterBackend) Staleness() (server.Completeness, error) {
	held, age := b.m.Search().Lease()
	if held {
		return server.Completeness{}, nil
	}
	marks := server.Completeness{Stale: true, MapAge: age}
	if b.cfg.Cluster.RefuseStale {
		return marks, fmt.Errorf("%w: %w: node %s cannot confirm that its shard map is current; it may be %v old",
			server.ErrUnavailable, search.ErrStale, b.cfg.Name, age.Round(time.Millisecond))
	}
	return marks, nil
}

// Isolation implements server.Cluster.
func (b *clusterBackend) Isolation() (reason, cause string) { return b.m.Isolation() }

// CutLinks implements server.Cluster.
func (b *clusterBackend) CutLinks() (out []api.CutLink) {
	for _, c := range b.m.CutLinks() {
		out = append(out, api.CutLink(c))
	}
	return out
}
