package translate

import "github.com/kvcluster/kvcluster/cluster/internal/cpucache"

// Prefetch loads what every batch reads into the CPU cache. Each stage, from 0 to 2, follows
// pointers that the previous one has loaded.
func (t *Translator) Prefetch(stage int) {
	const limit = 512 // bytes of one array
	switch stage {
	case 0:
		cpucache.Prefetch(t)
	case 1:
		cpucache.PrefetchFront(t.blocks.chunks, limit)
		cpucache.PrefetchFront(t.blocks.free, limit)
		cpucache.PrefetchFront(t.runs.chunks, 1)
		cpucache.PrefetchFront(t.parts.list, limit)
		cpucache.PrefetchFront(t.parts.active[:cap(t.parts.active)], 1)
		cpucache.PrefetchFront(t.spaces.list, 1)
		if t.ledger != nil {
			cpucache.Prefetch(t.ledger)
		}
	case 2:
		if len(t.runs.chunks) > 0 {
			cpucache.PrefetchFront(t.runs.chunks[0][:t.runs.made%runChunk], limit)
		}
	}
}

// Ahead says that an event about these blocks is going to be translated soon. The tables of
// slots that take turns are not in the cache when the next event comes: what it will touch
// is asked for now. It changes nothing, and nothing depends on whether the event comes. It
// may be called between batches too. Some thousand blocks are the most that makes sense: what
// is asked for later pushes out what came first.
func (t *Translator) Ahead(hasParent bool, parent uint64, engines []uint64) {
	m := &t.blocks
	if m.count == 0 || len(engines) == 0 {
		return
	}
	m.ahead(engines)
	m.approach(hasParent, parent, len(engines))
}
