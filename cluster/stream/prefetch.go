package stream

import (
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// Prefetch implements transport.SubscribeHandler. Each stage loads the next level of the data that an in-order batch uses.
func (c subscriber) Prefetch(stage int) {
	s := c.s
	if stage == 0 {
		cpucache.PrefetchBytes(unsafe.Pointer(s), int(unsafe.Offsetof(s.n)+unsafe.Offsetof(s.n.Malformed)))
		return
	}
	sl := s.sole
	if sl == nil {
		return
	}
	switch stage {
	case 1:
		cpucache.Prefetch(s.streams[0])
		cpucache.PrefetchFront(s.spec.Ranks, 1)
		cpucache.PrefetchBytes(unsafe.Pointer(sl), int(unsafe.Offsetof(sl.report)+unsafe.Offsetof(sl.report.SlotWriter)))
		cpucache.PrefetchFront(s.slots, 1)
	case 2:
		sl.footprint.Prefetch()
		s.streams[0].seen.Prefetch()
		fallthrough
	default:
		if sl.Tr != nil {
			sl.Tr.Prefetch(stage - 2)
		}
	}
}

// noteFootprint records the cache lines that the writer will use for the next batch of a source with one rank.
func (s *source) noteFootprint() {
	if sl := s.sole; sl != nil && sl.Phase.Writes() {
		sl.footprint = s.loop.w.Footprint(s.group(), indexer.Slot(sl.Reg.Slot))
	}
}
