package router

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// applyTraits corrects the scores of a path for offload chunks and adds those of hybrid
// ranks. The pin of the preceding Match stays valid, because pins only rise.
func (s *searcher) applyTraits(t catalog.Traits, q indexer.Query, out *indexer.Scores) {
	if t.Chunk > 1 {
		for i := range out.Tiers {
			out.Tiers[i].Depth = wholeChunks(out.Tiers[i].Depth, t)
		}
		out.Tiers = slices.DeleteFunc(out.Tiers, func(r indexer.TierRow) bool { return r.Depth == depths{} })
	}
	if !t.Hybrid {
		return
	}
	// Match finds the candidates. The checkpoints on their paths determine how much is reusable.
	q.Anchor = indexer.HybridAnchor
	var held indexer.Scores
	s.Match(q, &held)
	rows := held.Rows
	for _, r := range held.Tiers {
		if r.Depth[indexer.Device] == 0 {
			rows = append(rows, indexer.Row{Slot: r.Slot, Depth: r.Depth[indexer.Host]})
		}
	}
	if len(rows) == 0 {
		return
	}
	s.prefixes = s.Prefixes(q, rows, s.prefixes[:0])
	for i, p := range s.prefixes {
		if d := resumableDepths(p, t); d != (depths{}) {
			out.Tiers = append(out.Tiers, indexer.TierRow{Slot: rows[i].Slot, Depth: d})
		}
	}
}

func resumableDepths(p indexer.Prefix, t catalog.Traits) depths {
	end := p.Length
	if end < p.Device+t.MinLoad { // rounding to chunks could leave the checkpoint
		end = p.Device
	}
	return depths{p.Device, end, end, end}
}

// loadable returns how far a lower tier that holds the blocks up to end continues a device hit.
func loadable(device, end uint32, t catalog.Traits) uint32 {
	if t.Chunk > 1 {
		end -= end % t.Chunk
	}
	if end < device+t.MinLoad {
		return device
	}
	return end
}

// wholeChunks applies loadable to every lower tier.
func wholeChunks(d depths, t catalog.Traits) depths {
	for tier := indexer.Host; tier < indexer.NumTiers; tier++ {
		d[tier] = loadable(d[indexer.Device], d[tier], t)
	}
	return d
}

// wholeChunkPrefix applies loadable to a prefix whose first device blocks are on the device.
func wholeChunkPrefix(p indexer.Prefix, device uint32, t catalog.Traits) indexer.Prefix {
	p.Length = min(p.Length, loadable(device, p.Length, t))
	p.Device, p.Host, p.Lower = min(p.Device, p.Length), min(p.Host, p.Length), min(p.Lower, p.Length)
	return p
}

// queries returns the queries for a path: one for each tree that the group uses.
func (r *Router) queries(g *catalog.Group, locals []uint64) []indexer.Query {
	plain := r.query(g, locals)
	if !g.Traits.Hybrid {
		return []indexer.Query{plain}
	}
	hybrid := plain
	hybrid.Anchor = indexer.HybridAnchor
	return []indexer.Query{plain, hybrid}
}

// explainPath returns the states of a path and the score that /query gives it. If the score
// ends before the held blocks do, limit is the cause.
func (r *Router) explainPath(s *searcher, g *catalog.Group, locals []uint64, rank catalog.Rank) (states []indexer.BlockState, walk depths, limit *cause) {
	for _, q := range r.queries(g, locals) {
		found := r.explainRank(s, q, rank)
		if q.Anchor == 0 {
			states, walk = found, wholeChunks(tierWalk(found), g.Traits)
			if walk != tierWalk(found) {
				limit = &cause{"partial_chunk", "the block is held in a lower tier, but the engine loads only whole chunks and the prompt does not match one to its end"}
			}
			continue
		}
		if !slices.ContainsFunc(found, func(b indexer.BlockState) bool { return b.Tiers != 0 || b.Evicted }) {
			continue
		}
		states, walk = found, resumableDepths(indexer.Resumable(found), g.Traits)
		for i := range states {
			states[i].Tiers &= indexer.Device.Mask() | indexer.Host.Mask()
		}
		if end := int(walk[indexer.Host]); end < len(states) && states[end].Tiers != 0 {
			limit = &cause{"no_checkpoint", "the block is held, but a sliding-window or Mamba cache group has no state from which the engine could resume at or after it"}
		}
	}
	return states, walk, limit
}
