// Package snapshots restores a member's replicas from its index snapshot at startup, and writes new snapshots
// (rule T7). Package snapshot has the file format.
package snapshots

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/cluster/member/internal/memory"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Deps holds the settings and dependencies of a Store. All but Dir and Every are required.
type Deps struct {
	Dir      snapshot.Dir    // nil disables snapshots
	Every    time.Duration   // 0 = only at shutdown and on request
	Identity snapshot.Header // has the cluster's and this node's ID
	Peers    *peers.Directory
	Index    indexer.Index
	Owner    *receive.Owner
	Memory   *memory.Gauge
	Orders   *recency.Orders
	// DiskFull reports that the remaining disk space is reserved for Raft.
	DiskFull func() bool
	Log      *slog.Logger
}

// Store is a member's index snapshot. Load and Restore run once, in that order, before any snapshot is written.
// The other methods are safe for concurrent use.
type Store struct {
	deps     Deps
	loaded   *snapshot.Loaded // the snapshot read at startup
	restored chan struct{}    // closed when the loaded replicas are in the owner's table

	writing  chan struct{} // holds a token while a snapshot is being written, even an abandoned one
	reading  chan struct{} // holds a token while that snapshot reads the index
	advanced atomic.Bool   // set after each slot of a snapshot

	outcome atomic.Pointer[error] // of the latest snapshot; nil before the first

	mu struct {
		sync.Mutex
		// refused has the replicas that the index rejected while loading. It is nil before Load and after Restore.
		refused map[replica]bool
	}
}

type replica struct {
	slot      wire.SlotIncarnation
	partition indexer.PartitionID
}

// New returns a Store that has loaded nothing.
func New(deps Deps) *Store {
	return &Store{
		deps:     deps,
		loaded:   &snapshot.Loaded{},
		restored: make(chan struct{}),
		writing:  make(chan struct{}, 1),
		reading:  make(chan struct{}, 1),
	}
}

// Close releases what Load has read.
func (s *Store) Close() { s.loaded.Close() }

// owns reports whether a view lists this node as an owner of a stripe, under any boot ID.
func (s *Store) owns(v *state.View, p indexer.PartitionID, stripe shard.StripeSet) bool {
	return v.Owned(uint32(p), s.deps.Peers.Self())&stripe != 0
}

// incarnationsOf returns the set of current slot incarnations in a view.
func incarnationsOf(v *state.View) map[wire.SlotIncarnation]bool {
	out := map[wire.SlotIncarnation]bool{}
	for _, source := range v.Catalog.Sources() {
		group := indexer.GroupID(source.Group.ID)
		for _, r := range source.Ranks {
			out[wire.SlotIncarnation{Group: group, Slot: indexer.Slot(r.Slot), Incarnation: r.Incarnation}] = true
		}
	}
	return out
}
