package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// After a failover, the partitions of a slot may have applied different numbers of batches. The engine replays from the
// lowest position, and an heir must skip each batch for the partitions that have it already (rule T4). The predicates
// in this file tell whether a partition, block or store "has" the current batch.

// heir is the state of a translator between Inherit and the end of the replay, which is the first batch that no
// partition has applied.
type heir struct {
	cursors map[indexer.PartitionID]uint64 // applied position of each inherited partition
	last    uint64                         // the highest cursor
}

// cursor returns the applied position of a partition. One without a dump counts as having the highest.
func (h *heir) cursor(p indexer.PartitionID) uint64 {
	if c, ok := h.cursors[p]; ok {
		return c
	}
	return h.last
}

// Inheriting reports whether the replay is still in progress: no batch beyond the highest cursor has begun.
func (t *Translator) Inheriting() bool { return t.heir != nil }

// InheritedPosition returns the highest applied position of the inherited replicas. It requires Inheriting.
func (t *Translator) InheritedPosition() uint64 { return t.heir.last }

// Disinherit ends the replay early. All later batches apply to every partition.
func (t *Translator) Disinherit() { t.heir = nil }

// hasBatch reports whether a partition applied the current batch before the failover (rule T4).
func (t *Translator) hasBatch(p indexer.PartitionID) bool {
	return t.heir != nil && t.heir.cursor(p) >= t.seq
}

// blockHasBatch is hasBatch for the partition of a block.
func (t *Translator) blockHasBatch(id uint32) bool {
	return t.hasBatch(t.parts.list[t.runOf(id).part].id)
}

// hashHasBatch reports whether a hash is mapped in a partition that has already applied the current batch.
func (t *Translator) hashHasBatch(h uint64) bool {
	if t.heir == nil {
		return false
	}
	id := t.blocks.find(h)
	return id != 0 && t.blockHasBatch(id)
}

// stateHasBatch is hashHasBatch for the counts of cache groups. A group can hold a hash that is no longer mapped, and
// the partition with the records of those counts then decides.
func (t *Translator) stateHasBatch(h uint64) bool {
	if t.heir == nil || t.persisted == nil {
		return t.hashHasBatch(h)
	}
	part, ok := t.persisted.home(h)
	return ok && t.hasBatch(t.parts.list[part].id) || t.hashHasBatch(h)
}

// storeIsApplied reports whether a store belongs to a partition that has already applied the current batch. If the
// parent is not mapped, the store's first mapped block shows the partition. ids has the block of each hash, or 0.
func (t *Translator) storeIsApplied(s *Store, at place, ids []uint32) bool {
	switch at.kind {
	case atRoot:
		return t.hasBatch(t.cfg.Partition(firstLocal(s.Content, 0, t.namespaces.seed(at.ns))))
	case atBlock:
		return t.blockHasBatch(at.id)
	}
	first := slices.IndexFunc(ids, func(id uint32) bool { return id != 0 })
	return first >= 0 && t.blockHasBatch(ids[first])
}
