package member

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/recency"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// snapshotStoreDeps holds the settings and dependencies of a snapshotStore. All but Dir and Every are required.
type snapshotStoreDeps struct {
	Dir      snapshot.Dir    // nil disables snapshots
	Every    time.Duration   // 0 = only at shutdown and on request
	Identity snapshot.Header // has the cluster's and this node's ID
	Peers    *peers.Directory
	Index    indexer.Index
	Owner    *receive.Owner
	Memory   *memoryGauge
	Orders   *recency.Orders
	// DiskFull reports that the remaining disk space is reserved for Raft.
	DiskFull func() bool
	Log      *slog.Logger
}

// snapshotStore restores a member's replicas from its index snapshot, and writes new snapshots (rule T7).
// Load and Restore run once, in that order, before any snapshot is written. The other methods are safe for concurrent use.
type snapshotStore struct {
	deps     snapshotStoreDeps
	loaded   *snapshot.Loaded // the snapshot read at startup
	restored chan struct{}    // closed when the loaded replicas are in the owner's table

	writing  chan struct{} // holds a token while a snapshot is being written, even an abandoned one
	reading  chan struct{} // holds a token while that snapshot reads the index
	advanced atomic.Bool   // set after each slot of a snapshot

	outcome atomic.Pointer[error] // of the latest snapshot; nil before the first

	mu struct {
		sync.Mutex
		// refused has the replicas that the index rejected while loading. It is nil before Load and after Restore.
		refused map[loadedReplica]bool
	}
}

type loadedReplica struct {
	slot      wire.SlotIncarnation
	partition indexer.PartitionID
}

// newSnapshotStore returns a snapshotStore that has loaded nothing.
func newSnapshotStore(deps snapshotStoreDeps) *snapshotStore {
	return &snapshotStore{
		deps:     deps,
		loaded:   &snapshot.Loaded{},
		restored: make(chan struct{}),
		writing:  make(chan struct{}, 1),
		reading:  make(chan struct{}, 1),
	}
}

// Close releases what Load has read.
func (s *snapshotStore) Close() { s.loaded.Close() }

// owns reports whether a view lists this node as an owner of a stripe, under any boot ID.
func (s *snapshotStore) owns(v *state.View, p indexer.PartitionID, stripe shard.StripeSet) bool {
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

// finalSnapshotTimeout ends a snapshot at shutdown that does not advance, because it delays the exit.
const finalSnapshotTimeout = 10 * time.Second

// Errors of Member.Snapshot.
var (
	// ErrNoDir means that the node has no data directory.
	ErrNoDir = errors.New("this node has no data directory")
	// ErrSaving means that another snapshot is being written.
	ErrSaving = errors.New("a snapshot is being written already")

	errDiskFull = errors.New("cannot write an index snapshot: no space left in the data directory; free disk space")
)

// Run writes periodic snapshots until ctx is done.
func (s *snapshotStore) Run(ctx context.Context) error {
	if s.deps.Dir == nil || s.deps.Every <= 0 {
		<-ctx.Done()
		return nil
	}
	ticker := time.NewTicker(s.deps.Every)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		_, err := s.Save(ctx)
		if err != nil && !errors.Is(err, ErrSaving) && ctx.Err() == nil {
			s.deps.Log.Warn("index snapshot failed; retrying at the next interval", "error", err, "every", s.deps.Every)
		}
	}
}

// SaveFinal writes the snapshot during an orderly shutdown.
func (s *snapshotStore) SaveFinal() {
	if s.deps.Dir == nil {
		return
	}
	advanced := func(time.Time) bool { return s.advanced.Swap(false) }
	ctx, cancel := admission.WhileAdvancing(context.Background(), finalSnapshotTimeout, advanced)
	defer cancel()
	var err error
	select {
	case s.writing <- struct{}{}: // a cancelled periodic snapshot may still have been cleaning up
		_, err = s.writeUntilDone(ctx)
	case <-ctx.Done():
		err = ErrSaving
	}
	if err != nil {
		s.deps.Log.Warn("index snapshot at shutdown failed; keeping the previous one", "error", cmp.Or(context.Cause(ctx), err))
	}
}

// Save writes this node's replicas to its data directory, while reads and writes continue.
func (s *snapshotStore) Save(ctx context.Context) (snapshot.Result, error) {
	if s.deps.Dir == nil {
		return snapshot.Result{}, ErrNoDir
	}
	select {
	case s.writing <- struct{}{}:
		return s.writeUntilDone(ctx)
	default:
		return snapshot.Result{}, ErrSaving
	}
}

// writeUntilDone takes over the caller's token in s.writing. A call to the disk cannot be interrupted, so when ctx
// ends, the snapshot is abandoned: it keeps the token until that call returns, but no longer reads the index.
func (s *snapshotStore) writeUntilDone(ctx context.Context) (snapshot.Result, error) {
	var result snapshot.Result
	var err error
	written := make(chan struct{})
	go func() {
		result, err = s.write(ctx)
		if ctx.Err() == nil { // a canceled snapshot says nothing about the disk
			s.outcome.Store(&err)
		}
		<-s.writing
		close(written)
	}()
	select {
	case <-written:
		return result, err
	case <-ctx.Done():
		s.reading <- struct{}{}
		<-s.reading
		return snapshot.Result{}, context.Cause(ctx)
	}
}

// Failure returns the error of the latest snapshot, or nil.
func (s *snapshotStore) Failure() error {
	if outcome := s.outcome.Load(); outcome != nil {
		return *outcome
	}
	return nil
}

func (s *snapshotStore) write(ctx context.Context) (snapshot.Result, error) {
	if s.deps.DiskFull() {
		return snapshot.Result{}, errDiskFull
	}
	v := s.deps.Peers.View()
	header := s.deps.Identity
	header.Partitions = v.Cluster.Partitions
	header.Index = v.Index
	header.Time = time.Now().UnixNano()

	var counted snapshot.Result
	result, err := snapshot.Save(ctx, s.deps.Dir, header, func(emit func(snapshot.Slot) error) error {
		return s.emitSlots(ctx, v, &counted, emit)
	})
	result.Skipped = counted.Skipped
	result.Blocks = counted.Blocks
	if err == nil {
		s.warnOfLostOrders(s.saveOrders())
		s.deps.Log.Info("snapshot written", "file", result.Path, "bytes", result.Bytes, "slots", result.Slots,
			"copies", result.Replicas, "blocks", result.Blocks, "seconds", result.Took.Seconds())
	}
	return result, err
}

// emitSlots emits the slots that are current in v. It counts their blocks, and the slots that it skips.
func (s *snapshotStore) emitSlots(ctx context.Context, v *state.View, counted *snapshot.Result, emit func(snapshot.Slot) error) error {
	incarnations := incarnationsOf(v)
	stripes := v.SlotStripes()
	var buffer []byte
	for slot := range s.deps.Owner.Incarnations {
		if !incarnations[slot] {
			continue
		}
		s.advanced.Store(true)
		saved, err := s.dump(ctx, buffer[:0], slot, stripes.Of(uint32(slot.Group), uint32(slot.Slot)))
		switch {
		case errors.Is(err, receive.ErrIncarnation):
			continue
		case errors.Is(err, receive.ErrLarge):
			s.deps.Log.Warn("a slot is too large for a snapshot, or for the free memory", "slot", slot, "error", err)
			counted.Skipped++
			continue
		case err != nil:
			return err
		}
		buffer = saved.Dump
		counted.Blocks += saved.Blocks
		if saved.Replicas == 0 {
			continue
		}
		if s.deps.DiskFull() {
			return errDiskFull
		}
		if err := emit(snapshot.Slot{SlotIncarnation: slot, Cursor: saved.Cursor, Replicas: saved.Replicas, Dump: saved.Dump}); err != nil {
			return err
		}
	}
	return nil
}

// dump appends a slot's replicas, if they fit into the free memory.
func (s *snapshotStore) dump(ctx context.Context, dst []byte, slot wire.SlotIncarnation, stripe shard.StripeSet) (receive.Saved, error) {
	s.reading <- struct{}{}
	defer func() { <-s.reading }()
	if err := ctx.Err(); err != nil { // the index may be closed by now
		return receive.Saved{}, err
	}
	owned := func(p indexer.PartitionID) bool { return s.owns(s.deps.Peers.View(), p, stripe) }
	// A piece always fits, and measuring the memory would cost half as much as saving a small slot.
	if saved, err := s.deps.Owner.Save(ctx, dst, slot, buffers.Piece, owned); !errors.Is(err, receive.ErrLarge) {
		return saved, err
	}
	affordable := s.deps.Memory.FreeForSnapshot() / buffers.Encoding * buffers.Dumped
	return s.deps.Owner.Save(ctx, dst, slot, int(min(affordable, snapshot.MaxSlotBytes)), owned)
}

// ordersFile has the orders of use that belong to the snapshot. Ingest leaves them when it stops, so periodic
// snapshots have none. It is not synced, because its checksum reveals a partial write and its loss costs no block.
const ordersFile = "copies.order"

func (s *snapshotStore) saveOrders() error {
	orders := s.deps.Orders.All()
	if len(orders) == 0 {
		return unlessMissing(s.deps.Dir.Remove(ordersFile))
	}
	file, err := s.deps.Dir.Create(ordersFile)
	if err != nil {
		return err
	}
	_, err = file.Write(recency.Encode(orders...))
	return errors.Join(err, file.Close())
}

func (s *snapshotStore) loadOrders() error {
	file, err := s.deps.Dir.Open(ordersFile)
	if err != nil {
		return unlessMissing(err)
	}
	defer file.Close()
	data, err := io.ReadAll(file)
	if err != nil {
		return err
	}
	orders, err := recency.Decode(data)
	s.deps.Orders.Put(orders...)
	return err
}

func (s *snapshotStore) warnOfLostOrders(err error) {
	if err != nil {
		s.deps.Log.Warn("the order of use does not survive the restart, so a full node may drop recent blocks first; no action is needed",
			"file", s.deps.Dir.Path(ordersFile), "error", err)
	}
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
