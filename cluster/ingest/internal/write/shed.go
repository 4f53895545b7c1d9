package write

import (
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// Size estimates the slot's blocks in the partitions for which in returns true (nil = all).
func (s *Slot) Size(in func(indexer.PartitionID) bool) uint64 {
	return s.Tr.Size(in)
}

// Economize frees the translator's spare memory, and reports whether there was any.
func (s *Slot) Economize() bool {
	if s.Tr == nil || !s.Phase.Writes() {
		return false
	}
	before := s.Tr.Stats().Bytes
	s.N.OrphansLost += uint64(s.Tr.Economize().OrphansLost)
	return s.Tr.Stats().Bytes != before
}

// Shed drops a share of the slot's blocks in the partitions for which in returns true (nil = all). It drops none
// if that would keep a successor from continuing the slot.
func (s *Slot) Shed(share float64, in func(indexer.PartitionID) bool) (dropped bool) {
	if s.Phase != transfer.Active || s.Size(in) == 0 {
		return false
	}
	s.endReplay()
	if s.Inheriting() || s.Exhausted() {
		return false
	}
	s.BeginSynthetic()
	s.N.Shed += uint64(s.Tr.Shed(share, in).Shed)
	s.Flush()
	return true
}

// endReplay ends Inheriting once the slot has reached its owners' position. An idle engine sends no batch that would.
func (s *Slot) endReplay() {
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
