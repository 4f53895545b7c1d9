package member

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Load reads the previous process's snapshot into the index. It runs before any RPC is served. The
// replicas stay invisible until Restore.
func (s *snapshotStore) Load(ctx context.Context) error {
	if s.deps.Dir == nil {
		return nil
	}
	s.mu.refused = map[loadedReplica]bool{}
	loaded, err := snapshot.Load(ctx, s.deps.Dir, s.deps.Identity, s.deps.Index, s.deps.Log, s.deps.Memory.Free)
	if err != nil {
		return err
	}
	s.loaded = loaded
	s.warnOfLostOrders(s.loadOrders())
	return nil
}

// Damaged returns the path of a snapshot that Load could not use, or "".
func (s *snapshotStore) Damaged() string { return s.loaded.Rejected }

// OnFault is the fault handler of the index. The owner gets the faults once it has the loaded replicas.
func (s *snapshotStore) OnFault(h indexer.Header, err error) {
	s.mu.Lock()
	loading := s.mu.refused != nil
	if loading {
		slot := wire.SlotIncarnation{Group: h.Group, Slot: h.Slot, Incarnation: h.Incarnation}
		s.mu.refused[loadedReplica{slot, h.Partition}] = true
	}
	s.mu.Unlock()
	if !loading {
		s.deps.Owner.OnFault(h, err)
	}
}

// Restore adds the loaded replicas that the log still knows to the owner's table. The log must
// already list this process, so that every incarnation that ends later is purged on this node.
func (s *snapshotStore) Restore(ctx context.Context) error {
	v := s.deps.Peers.View()
	incarnations := incarnationsOf(v)
	s.deps.Owner.Enter(v.Index, maps.Keys(incarnations))
	s.omitUnusable(v, incarnations)

	stripes := v.SlotStripes()
	wanted := func(slot wire.SlotIncarnation) (bool, func(indexer.PartitionID) bool) {
		stripe := stripes.Of(uint32(slot.Group), uint32(slot.Slot))
		return incarnations[slot], func(p indexer.PartitionID) bool { return s.owns(v, p, stripe) }
	}
	read := s.loaded.Result
	replicas, err := s.loaded.Keep(ctx, wanted, s.giveToOwner)
	if err != nil {
		return fmt.Errorf("restore the replicas of the snapshot: %w", err)
	}
	s.mu.Lock()
	s.mu.refused = nil
	s.mu.Unlock()
	if read.Slots > 0 {
		s.deps.Log.Info("loaded replicas from the index snapshot; they are served once replay confirms that their engines did not restart",
			"slots", read.Slots, "copies", replicas, "blocks", read.Blocks, "bytes", read.Bytes,
			"seconds", read.Took.Seconds(), "log_index", s.loaded.Header.Index)
	}
	close(s.restored)
	return nil
}

// AfterRestore wraps an RPC handler so that it waits for Restore. The node would otherwise report having no replicas.
func (s *snapshotStore) AfterRestore(handler link.CallHandler) link.CallHandler {
	return func(ctx context.Context, peer string, req []byte) ([]byte, error) {
		select {
		case <-s.restored:
			return handler(ctx, peer, req)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (s *snapshotStore) giveToOwner(k snapshot.Kept) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	positions := k.AppliedPositions[:0]
	for _, x := range k.AppliedPositions {
		if !s.mu.refused[loadedReplica{k.SlotIncarnation, x.Partition}] {
			positions = append(positions, x)
		}
	}
	return s.deps.Owner.Keep(k.SlotIncarnation, positions, k.Filled, k.Cursor)
}

// omitUnusable deletes the incarnations whose loaded replicas do not fit the cluster or the memory budget.
func (s *snapshotStore) omitUnusable(v *state.View, incarnations map[wire.SlotIncarnation]bool) {
	if partitions := s.loaded.Header.Partitions; partitions != v.Cluster.Partitions && len(s.loaded.Slots) > 0 {
		s.deps.Log.Error("ignoring the index snapshot", "partitions", partitions, "of_cluster", v.Cluster.Partitions)
		clear(incarnations)
	}
	live := slices.DeleteFunc(slices.Clone(s.loaded.Slots), func(k snapshot.Kept) bool { return !incarnations[k.SlotIncarnation] })
	owners := max(1, min(v.Cluster.Replicas, len(v.Members)))
	excess := s.excessSlots(live, owners)
	for _, slot := range excess {
		delete(incarnations, slot)
	}
	if n := len(excess) + s.loaded.Result.Skipped; n > 0 {
		s.deps.Log.Warn("the index snapshot exceeds the memory budget; the omitted slots are resynced or start over", "omitted", n)
	}
}

// excessSlots returns the loaded slots that the budget cannot hold. Those start over, all at once, so if there are
// any, more are given up to leave memory for their replays.
func (s *snapshotStore) excessSlots(slots []snapshot.Kept, owners int) []wire.SlotIncarnation {
	if len(withoutTranslators(slots, owners, 0, s.deps.Memory.FreeForSnapshot())) == 0 {
		return nil
	}
	return withoutTranslators(slots, owners, s.deps.Index.Stats().Reserved, s.deps.Memory.FreeUntilTight())
}

// withoutTranslators returns the loaded slots to give up, so that the translators of the others fit into free bytes.
// No block can be dropped until its translator is built. The slots take indexBytes, and each has the given number of owners, of
// which about one ingests it. The last slots go first, so that all nodes tend to give up the same.
func withoutTranslators(slots []snapshot.Kept, owners int, indexBytes uint64, free int64) (out []wire.SlotIncarnation) {
	translated := buffers.Translated / float64(owners)
	blocks := 0.0
	for _, k := range slots {
		blocks += float64(k.Blocks)
	}
	excess := blocks*translated - float64(free)
	for _, k := range slices.Backward(slots) {
		if excess > 0 && k.Blocks > 0 {
			out = append(out, k.SlotIncarnation)
			excess -= float64(k.Blocks) * (translated + float64(indexBytes)/blocks)
		}
	}
	return out
}
