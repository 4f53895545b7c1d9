package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// maxCacheGroups limits the entries of groupFilter.kinds.
const maxCacheGroups = 256

// groupFilter decides which KV cache group of an engine is indexed. One hash can occur in several groups, which
// evict it independently, so exactly one group is indexed: the first prefix-indexable one with the registered
// block size. Events without a group also belong to it, because some offload connectors name none.
// hybrid.go handles sliding-window and Mamba groups. Only the loop goroutine uses a groupFilter.
type groupFilter struct {
	kinds  map[int64]bool // by group: whether it is prefix-indexable, as learned from stores
	chosen int64          // the indexed group
	has    bool           // chosen is set

	traits           catalog.Traits // the traits that this slot has reported or found in the catalog
	untracked        string         // the warning about a group that is not tracked
	matchUnit        uint32         // the size of the stores of partial blocks; 0 = none seen
	hybrid, chunked  bool           // the model is hybrid; a possible report of chunked local attention was ignored
	named            bool           // a batch has had stores of a full-attention group and of another kind
	split, recurrent bool           // some group has smaller blocks than the registered ones; some group holds Mamba state
}

// verdict is a groupFilter's decision on a store event.
type verdict uint8

const (
	admit        verdict = iota // index the event
	otherGroup                  // it belongs to a group that is not indexed
	unnamedGroup                // the engine has several groups and does not name their kinds
	wrongSize                   // its block size differs from the registered one
	disproved                   // the indexed group has turned out not to be prefix-indexable
)

// store classifies a store event and records its group's kind, which removals do not carry.
func (g *groupFilter) store(ev *engine.Event, blockSize uint32) verdict {
	ok, known := ev.SpecKind.PrefixIndexable()
	if ev.Group < 0 {
		if known && !ok {
			return otherGroup
		}
		return checkBlockSize(ev, blockSize)
	}
	if known {
		if g.kinds == nil {
			g.kinds = map[int64]bool{}
		}
		if _, have := g.kinds[ev.Group]; have || len(g.kinds) < maxCacheGroups {
			g.kinds[ev.Group] = ok
		}
	} else if ok, known = g.kinds[ev.Group]; !known {
		if ev.Group > 0 && ev.Tier == indexer.Device {
			return unnamedGroup
		}
		ok = ev.Group == 0 // an engine with a single group may omit the kind
	}
	switch {
	case g.has && ev.Group == g.chosen && !ok:
		g.has = false
		return disproved
	case !ok || g.has && ev.Group != g.chosen:
		return otherGroup
	}
	v := checkBlockSize(ev, blockSize)
	if v == wrongSize && g.partial(ev, blockSize) {
		v, g.matchUnit = otherGroup, ev.BlockSize
	}
	if v == admit && !g.has {
		g.chosen, g.has = ev.Group, true
	}
	return v
}

// partial reports whether a store announces the end of a prompt inside a full-attention block. vLLM does so if
// it hashes smaller blocks, but resumes there only with a Mamba group and --prefix-match-unit.
func (g *groupFilter) partial(ev *engine.Event, blockSize uint32) bool {
	return g.hybrid && deviceStore(ev) && ev.SpecKind != engine.SpecOther && len(ev.Hashes) == 1 &&
		ev.BlockSize > 0 && ev.BlockSize < blockSize && blockSize%ev.BlockSize == 0
}

func checkBlockSize(ev *engine.Event, blockSize uint32) verdict {
	if !ev.Placeholder && len(ev.Hashes) > 0 && ev.BlockSize != blockSize && chunkBlocks(ev, blockSize) == 0 {
		return wrongSize
	}
	return admit
}

// remove reports whether a removal applies to the index. Until a group is chosen, all removals apply: only
// blocks without a group are indexed then, and a removal with a group may refer to them.
func (g *groupFilter) remove(ev *engine.Event) bool {
	return ev.Group < 0 || !g.has || ev.Group == g.chosen
}
