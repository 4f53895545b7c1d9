package snapshots

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// finalTimeout ends a snapshot at shutdown that does not advance, because it delays the exit.
const finalTimeout = 10 * time.Second

// Errors of Save.
var (
	ErrNoDirectory = errors.New("this node has no data directory")
	ErrSaving      = errors.New("a snapshot is being written already")

	errDiskFull = errors.New("cannot write an index snapshot: no space left in the data directory; free disk space")
)

// Run writes periodic snapshots until ctx is done.
func (s *Store) Run(ctx context.Context) error {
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
func (s *Store) SaveFinal() {
	if s.deps.Dir == nil {
		return
	}
	advanced := func(time.Time) bool { return s.advanced.Swap(false) }
	ctx, cancel := admission.WhileAdvancing(context.Background(), finalTimeout, advanced)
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
func (s *Store) Save(ctx context.Context) (snapshot.Result, error) {
	if s.deps.Dir == nil {
		return snapshot.Result{}, ErrNoDirectory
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
func (s *Store) writeUntilDone(ctx context.Context) (snapshot.Result, error) {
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
func (s *Store) Failure() error {
	if outcome := s.outcome.Load(); outcome != nil {
		return *outcome
	}
	return nil
}

func (s *Store) write(ctx context.Context) (snapshot.Result, error) {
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
func (s *Store) emitSlots(ctx context.Context, v *state.View, counted *snapshot.Result, emit func(snapshot.Slot) error) error {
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
func (s *Store) dump(ctx context.Context, dst []byte, slot wire.SlotIncarnation, stripe shard.StripeSet) (receive.Saved, error) {
	s.reading <- struct{}{}
	defer func() { <-s.reading }()
	if err := ctx.Err(); err != nil { // the index may be closed by now
		return receive.Saved{}, err
	}
	affordable := s.deps.Memory.FreeForSnapshot() / buffers.Encoding * buffers.Dumped
	limit := min(max(affordable, buffers.Piece), snapshot.MaxSlotBytes)
	owned := func(p indexer.PartitionID) bool { return s.owns(s.deps.Peers.View(), p, stripe) }
	return s.deps.Owner.Save(ctx, dst, slot, int(limit), owned)
}
