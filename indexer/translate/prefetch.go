package translate

import "github.com/kvcluster/kvcluster/indexer/cpucache"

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
		cpucache.PrefetchFront(t.namespaces.list, 1)
		if t.persisted != nil {
			cpucache.Prefetch(t.persisted)
		}
		if t.hybrid != nil {
			cpucache.Prefetch(t.hybrid)
			cpucache.PrefetchFront(t.blocks.annexes, limit)
			cpucache.PrefetchFront(t.blocks.lower, limit)
		}
	case 2:
		if len(t.runs.chunks) > 0 {
			cpucache.PrefetchFront(t.runs.chunks[0][:t.runs.made%runChunk], limit)
		}
		if y := t.hybrid; y != nil {
			cpucache.PrefetchFront(y.groups, limit)
			cpucache.PrefetchFront(y.records, limit)
			cpucache.PrefetchFront(y.cells.pages, limit)
		}
	}
}

// prefetchAnnexes loads what a hybrid slot keeps beside the units of some blocks.
func (m *blockMap) prefetchAnnexes(blocks []probe) {
	for i := 0; i < len(blocks); i += 4 {
		u := blocks[i].id >> 2
		if u == 0 {
			continue
		}
		cpucache.Prefetch(m.annex(u))
		if m.lower != nil && m.lower[u/chunkUnits] != nil {
			cpucache.Prefetch(&m.lower[u/chunkUnits][u%chunkUnits])
		}
	}
}

// Ahead prefetches the memory that an upcoming event with these hashes will access. When many slots share a
// goroutine, a slot's table is usually no longer in the CPU cache when its next event arrives. Ahead is only a
// hint: it changes no state, the event need not arrive, and it may be called between batches. Passing more
// than a few thousand hashes is useless, because later prefetches evict the earlier ones.
func (t *Translator) Ahead(hasParent bool, parent uint64, engines []uint64) {
	m := &t.blocks
	if m.count == 0 || len(engines) == 0 {
		return
	}
	m.ahead(engines)
	m.approach(hasParent, parent, len(engines))
}
