package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/local"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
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

// BetterOwners implements server.Cluster.
func (b *backend) BetterOwners(partition uint32) (names []string) {
	v := b.node.View()
	if int(partition) >= len(v.Owners) { // the node has not yet applied the bootstrap
		return nil
	}
	for _, o := range v.Owners[partition] {
		if o.Except != 0 || !v.Ready(partition, o.Name) {
			continue
		}
		if o.Name == b.cfg.Name {
			return nil
		}
		names = append(names, o.Name)
	}
	return names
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

// CatchUp implements server.Cluster. A standalone node's view is always current.
func (*backend) CatchUp(context.Context) error { return nil }

func (b *backend) PauseStream(ctx context.Context, worker string, rank uint32) error {
	return b.node.Ingest().Pause(ctx, worker, rank)
}

func (b *backend) ResumeStream(ctx context.Context, worker string, rank uint32) error {
	return b.node.Ingest().Resume(ctx, worker, rank)
}

func (b *backend) DumpSlot(ctx context.Context, g indexer.GroupID, s indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error {
	partitions := make([]indexer.PartitionID, b.node.Layout().Partitions)
	for p := range partitions {
		partitions[p] = indexer.PartitionID(p)
	}
	return b.node.Ingest().DumpSlot(ctx, b.node.Index(), stream.SlotIncarnation{Group: g, Slot: s, Incarnation: incarnation}, partitions, visit)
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
func (*backend) Isolation() (reason, cause string)       { return "", "" }
func (*backend) CutLinks() []api.CutLink                 { return nil }
func (*backend) Keepers() (string, []string)             { return "", []string{""} }
func (*backend) SendToKeeper(string, []byte)             {}
func (*backend) RelayReport([]byte, bool)                {}
func (*backend) CutOff() bool                            { return false }

// Snapshot implements server.Cluster.
func (b *backend) Snapshot(context.Context) (api.Snapshot, error) {
	return api.Snapshot{}, fmt.Errorf("%w: this node has no data directory; start it with --data", catalog.ErrConflict)
}

// DrainWorker implements server.Cluster.
func (b *backend) DrainWorker(ctx context.Context, d catalog.Drain) error {
	err := b.node.DrainWorker(ctx, d)
	if errors.Is(err, state.ErrRefused) {
		return kindError{catalog.ErrConflict, err}
	}
	return err
}

// AppendBacklogs implements server.Cluster.
func (b *backend) AppendBacklogs(dst []server.Backlog) []server.Backlog {
	for _, x := range b.node.AppendBacklogs(nil, time.Now()) {
		dst = append(dst, describeBacklog(x, func(workers []string) bool { return slices.ContainsFunc(workers, x.Workers.MayHold) }))
	}
	return dst
}

// AppendBacklogs implements server.Cluster.
func (b *clusterBackend) AppendBacklogs(dst []server.Backlog) []server.Backlog {
	for _, x := range b.m.AppendBacklogs(nil) {
		dst = append(dst, describeBacklog(x, func(workers []string) bool { return b.m.Delays(x, workers) }))
	}
	return dst
}

func describeBacklog(b local.Backlog, delays func(workers []string) bool) server.Backlog {
	return server.Backlog{
		Backlog: api.Backlog{
			Node:     b.Node,
			AgeMs:    uint64(max(0, b.Age.Milliseconds())),
			Replicas: b.Replicas,
			Streams:  b.Streams,
			Instance: b.Worker,
			Cause:    string(b.Cause),
			Paused:   b.Paused,
		},
		Group:  b.Group,
		Delays: delays,
	}
}
