package ingest

import (
	"unsafe"

	"github.com/kvcluster/kvcluster/cluster/internal/cpucache"
)

// Prefetch implements transport.Prefetcher. It follows the path of an in-order batch.
func (c connecting) Prefetch(stage int) {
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
		cpucache.PrefetchBytes(unsafe.Pointer(sl), int(unsafe.Offsetof(sl.failover)))
		cpucache.PrefetchFront(s.ordered, 1)
	case 2:
		if d := &s.streams[0].seen; d.ring != nil {
			cpucache.Prefetch(&d.ring[d.next%digestWindow])
		}
		fallthrough
	default:
		if p, ok := sl.tr.(interface{ Prefetch(stage int) }); ok {
			p.Prefetch(stage - 2)
		}
	}
}
