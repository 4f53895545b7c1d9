package ingest

import (
	"math"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxExpiring limits the blocks of a host tier that announces no removals, and whose size is therefore unknown.
// At 16 tokens a block, these are 256 GiB of Llama 3 8B's cache.
const maxExpiring = 1 << 17

// Size estimates the slot's blocks in the partitions for which in returns true (nil = all).
func (s *SlotWriter) Size(in func(indexer.PartitionID) bool) uint64 {
	return s.Tr.Size(in)
}

// Economize frees the translator's spare memory, and reports whether there was any.
func (s *SlotWriter) Economize() bool {
	if s.Tr == nil || !s.Phase.Writes() {
		return false
	}
	before := s.Tr.Stats().Bytes
	s.N.OrphansLost += uint64(s.Tr.Economize().OrphansLost)
	return s.Tr.Stats().Bytes != before
}

// Shed drops a share of the slot's blocks in the partitions for which in returns true (nil = all), to meet a memory
// limit. It returns false if the slot cannot drop blocks now. The blocks of a host tier that announces no removals go
// first. They count as expired and not as shed, because the engine may have evicted them long ago.
func (s *SlotWriter) Shed(share float64, in func(indexer.PartitionID) bool) (dropped bool) {
	if s.Phase != SlotActive {
		return false
	}
	size := float64(s.Size(in))
	if size == 0 || !s.beginDrop() {
		return false
	}
	if s.Expires {
		freed := float64(s.expire(int(math.Ceil(share*size)), in))
		share = max(0, share*size-freed) / max(1, size-freed)
	}
	if share > 0 {
		s.N.Shed += uint64(s.Tr.Shed(share, in).Shed)
	}
	s.Flush()
	return true
}

// Expire keeps a host tier that announces no removals within maxExpiring blocks, and reports whether it dropped any.
// Such a tier would otherwise fill every node.
func (s *SlotWriter) Expire() (dropped bool) {
	if !s.Expires || s.Tr == nil || s.Phase != SlotActive {
		return false
	}
	held := int(s.Tr.Stats().Held[indexer.Host])
	if held <= maxExpiring || !s.beginDrop() {
		return false
	}
	s.expire(held-maxExpiring*7/8, nil) // a margin, because each round scans the tier
	s.Flush()
	return true
}

// expire removes at least n blocks from host memory, and returns the number of them that no other tier holds.
func (s *SlotWriter) expire(n int, in func(indexer.PartitionID) bool) (freed uint64) {
	before := s.Tr.Stats().Mapped
	if expired := s.Tr.Expire(indexer.Host, n, in).Dropped; expired > 0 {
		s.N.Expired += uint64(expired)
		s.Doubts.Raise(catalog.DoubtExpired, indexer.Host.Mask())
	}
	return before - s.Tr.Stats().Mapped
}

// beginDrop begins a synthetic batch for dropping blocks. It returns false during the replay after a failover, in which
// such a batch has no valid applied position.
func (s *SlotWriter) beginDrop() bool {
	s.endReplay()
	if s.Inheriting() {
		return false
	}
	s.BeginSynthetic()
	return true
}

// endReplay ends Inheriting once the slot has reached the highest applied position of its owners. Normally the engine's
// next batch does that, but an idle engine sends none.
func (s *SlotWriter) endReplay() {
	if !s.Inheriting() || !s.HasSeq {
		return
	}
	last := s.Tr.InheritedPosition()
	if uint64(indexer.LastBatch(last)) == s.Seq {
		s.since = last & indexer.MaxSince
	}
	if s.position() >= last {
		s.Tr.Disinherit()
	}
}
