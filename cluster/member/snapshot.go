package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// finalSnapshotTimeout ends a snapshot at shutdown that does not advance, because it delays the exit.
const finalSnapshotTimeout = 10 * time.Second

// Errors of Snapshot.
var (
	// ErrNoFolder means that the node has no data directory.
	ErrNoFolder = errors.New("this node has no data directory")
	// ErrSaving means that another snapshot is being written.
	ErrSaving = errors.New("a snapshot is being written already")

	errDiskFull = errors.New("cannot write an index snapshot: no space left in the data directory; free disk space")
)

// snapshotState is the state for loading and saving this node's index snapshot (rule T7).
type snapshotState struct {
	writing  sync.Mutex       // held while a snapshot is being written
	advanced atomic.Bool      // set after each slot of a snapshot
	loaded   *snapshot.Loaded // the snapshot read at startup; set by load
	restored chan struct{}    // closed when the loaded replicas are in the owner's table

	mu struct {
		sync.Mutex
		loading bool                    // true from load until restoreReplicas; index faults then go to refused
		refused map[indexer.Header]bool // replicas that the index rejected while loading, by replicaKey
	}
}

// onFault is the fault handler of the index.
func (m *Member) onFault(h indexer.Header, err error) {
	s := &m.snapshots
	s.mu.Lock()
	loading := s.mu.loading
	if loading {
		s.mu.refused[replicaKey(h)] = true
	}
	s.mu.Unlock()
	if !loading {
		m.owner.OnFault(h, err)
	}
}

// replicaKey reduces a header to the fields that identify a replica.
func replicaKey(h indexer.Header) indexer.Header {
	return indexer.Header{Group: h.Group, Partition: h.Partition, Slot: h.Slot, Life: h.Life}
}

func (m *Member) header() snapshot.Header {
	return snapshot.Header{ClusterID: m.cfg.ClusterID, ServerID: m.cfg.Self.ServerID}
}

// load reads the previous process's snapshot into the index. It runs before any RPC is served. The
// replicas stay invisible until restoreReplicas.
func (m *Member) load(ctx context.Context) (err error) {
	s := &m.snapshots
	s.loaded = &snapshot.Loaded{}
	if m.deps.Snapshots == nil {
		return nil
	}
	s.mu.loading, s.mu.refused = true, map[indexer.Header]bool{}
	s.loaded, err = snapshot.LoadWithin(ctx, m.deps.Snapshots, m.header(), m.index, m.log, func() int64 { return freeIn(m.measure()) })
	if err != nil {
		s.loaded = &snapshot.Loaded{}
	}
	return err
}

// DamagedSnapshot returns the path of an index snapshot that this process could not use, or "".
func (m *Member) DamagedSnapshot() string { return m.snapshots.loaded.Rejected }

// restoreReplicas adds the loaded replicas that the log still knows to the owner's table. The log must
// already list this process, so that every incarnation that ends later is purged on this node.
func (m *Member) restoreReplicas(ctx context.Context) error {
	s, v := &m.snapshots, m.control.View()
	incarnations, stripes := incarnationsOf(v), v.SlotStripes()
	m.owner.Enter(v.Index, maps.Keys(incarnations))
	if at := s.loaded.Header; at.Partitions != v.Cluster.Partitions && len(s.loaded.Slots) > 0 {
		m.log.Error("ignoring the index snapshot", "partitions", at.Partitions, "of_cluster", v.Cluster.Partitions)
		incarnations = nil
	}
	live := slices.DeleteFunc(slices.Clone(s.loaded.Slots), func(k snapshot.Kept) bool { return !incarnations[k.SlotLife] })
	excess := m.excessSlots(live, max(1, min(v.Cluster.Replicas, len(v.Members))))
	for _, l := range excess {
		delete(incarnations, l)
	}
	if n := len(excess) + s.loaded.Result.Skipped; n > 0 {
		m.log.Warn("the index snapshot exceeds the memory budget; the omitted slots are resynced or start over", "omitted", n)
	}
	slots, blocks, bytes, took := s.loaded.Result.Slots, s.loaded.Result.Blocks, s.loaded.Result.Bytes, s.loaded.Result.Took
	n, err := s.loaded.Keep(ctx, func(l copywire.SlotLife) (bool, func(indexer.PartitionID) bool) {
		return incarnations[l], func(p indexer.PartitionID) bool {
			return ownerIn(v, p, stripes.Of(uint32(l.Group), uint32(l.Slot)), m.cfg.Self.Name)
		}
	}, func(k snapshot.Kept) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		positions := k.Labels[:0]
		for _, x := range k.Labels {
			if !s.mu.refused[indexer.Header{Group: k.Group, Partition: x.Partition, Slot: k.Slot, Life: k.Life}] {
				positions = append(positions, x)
			}
		}
		return m.owner.Keep(k.SlotLife, positions, k.Empty, k.Cursor)
	})
	if err != nil {
		return fmt.Errorf("keep copies of the snapshot: %w", err)
	}
	s.mu.Lock()
	s.mu.loading, s.mu.refused = false, nil
	s.mu.Unlock()
	if slots > 0 {
		m.log.Info("loaded replicas from the index snapshot; they are served once replay confirms that their engines did not restart",
			"slots", slots, "copies", n, "blocks", blocks, "bytes", bytes, "seconds", took.Seconds(), "log_index", s.loaded.Header.Index)
	}
	close(s.restored)
	return nil
}

// incarnationsOf returns the set of current slot incarnations in a view.
func incarnationsOf(v *state.View) map[copywire.SlotLife]bool {
	out := map[copywire.SlotLife]bool{}
	for _, src := range v.Catalog.Sources() {
		for _, r := range src.Ranks {
			out[copywire.SlotLife{Group: indexer.GroupID(src.Group.ID), Slot: indexer.Slot(r.Slot), Life: r.Life}] = true
		}
	}
	return out
}

// afterRestore wraps an RPC handler so that it waits for restoreReplicas.
func (m *Member) afterRestore(fn link.CallHandler) link.CallHandler {
	return func(ctx context.Context, peer string, req []byte) ([]byte, error) {
		select {
		case <-m.snapshots.restored:
			return fn(ctx, peer, req)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// saveEvery writes snapshots until ctx is done.
func (m *Member) saveEvery(ctx context.Context) error {
	if m.deps.Snapshots == nil || m.cfg.SnapshotEvery <= 0 {
		<-ctx.Done()
		return nil
	}
	t := time.NewTicker(m.cfg.SnapshotEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		}
		if _, err := m.Snapshot(ctx); err != nil && !errors.Is(err, ErrSaving) && ctx.Err() == nil {
			m.log.Warn("index snapshot failed; retrying at the next interval", "error", err, "every", m.cfg.SnapshotEvery)
		}
	}
}

// saveFinalSnapshot writes the snapshot during an orderly shutdown.
func (m *Member) saveFinalSnapshot() {
	if m.deps.Snapshots == nil {
		return
	}
	ctx, cancel := admission.WhileAdvancing(context.Background(), finalSnapshotTimeout, func(time.Time) bool { return m.snapshots.advanced.Swap(false) })
	defer cancel()
	if _, err := m.Snapshot(ctx); err != nil {
		m.log.Warn("index snapshot at shutdown failed; keeping the previous one", "error", cmp.Or(context.Cause(ctx), err))
	}
}

// Snapshot writes this node's replicas to its data directory, while reads and writes continue. It fails
// with ErrNoFolder, ErrSaving or a disk error.
func (m *Member) Snapshot(ctx context.Context) (snapshot.Result, error) {
	if m.deps.Snapshots == nil {
		return snapshot.Result{}, ErrNoFolder
	}
	if !m.snapshots.writing.TryLock() {
		return snapshot.Result{}, ErrSaving
	}
	defer m.snapshots.writing.Unlock()
	if m.DiskFull() {
		return snapshot.Result{}, errDiskFull
	}
	v := m.control.View()
	incarnations, skipped, blocks := incarnationsOf(v), 0, uint64(0)
	h := m.header()
	h.Partitions, h.Index, h.Time = v.Cluster.Partitions, v.Index, time.Now().UnixNano()
	var dump []byte
	stripes := v.SlotStripes()
	res, err := snapshot.Save(ctx, m.deps.Snapshots, h, func(emit func(snapshot.Slot) error) error {
		for l := range m.owner.Lives {
			if !incarnations[l] {
				continue
			}
			m.snapshots.advanced.Store(true)
			stripe := stripes.Of(uint32(l.Group), uint32(l.Slot))
			held := func(p indexer.PartitionID) bool { return ownerIn(m.control.View(), p, stripe, m.cfg.Self.Name) }
			out, err := m.owner.Save(ctx, dump[:0], l, m.largestSavedSlot(), held)
			switch {
			case errors.Is(err, owner.ErrLife):
				continue
			case errors.Is(err, owner.ErrLarge):
				m.log.Warn("a slot is too large for a snapshot, or for the free memory", "slot", l, "error", err)
				skipped++
				continue
			case err != nil:
				return err
			}
			dump, blocks = out.Dump, blocks+out.Blocks
			if out.Copies == 0 {
				continue
			}
			if m.DiskFull() { // the rest of the disk is reserved for Raft
				return errDiskFull
			}
			if err := emit(snapshot.Slot{SlotLife: l, Cursor: out.Cursor, Copies: out.Copies, Dump: out.Dump}); err != nil {
				return err
			}
		}
		return nil
	})
	res.Skipped, res.Blocks = skipped, blocks
	if err == nil {
		m.log.Info("snapshot written", "file", res.Path, "bytes", res.Bytes, "slots", res.Slots, "copies", res.Copies, "blocks", res.Blocks, "seconds", res.Took.Seconds())
	}
	return res, err
}
