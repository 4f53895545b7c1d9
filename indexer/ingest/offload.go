package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// Offload connectors copy blocks from the device to host memory, disk or a pool, and announce them in events of those
// tiers. This file is the branch for such events. chunks.go handles the connectors that store several blocks under one
// hash.

// storeOffloaded translates a store of a lower tier that belongs to no tracked group. LMCache's chunks take the steps
// in chunks.go too.
func (sl *Interpreter) storeOffloaded(ev *event.Event, b *batchState) {
	chunk := chunkForm(ev)
	if chunk && !sl.admitChunk(ev) {
		return
	}
	if !sl.admitGroup(ev, b.now) {
		return
	}
	placed := named
	if chunk {
		placed = sl.placeChunk(ev)
	}
	if placed == unplaced {
		sl.dropChunk(ev, b.now)
		return
	}
	st := sl.describe(ev, sl.counting(ev, b))
	st.Placeholder = st.Placeholder || placed == repeated
	if !sl.admitAdapter(ev, &st, b.now) {
		sl.count(event.Stored, translate.Outcome{Uncredited: len(ev.Hashes)})
		return
	}
	sl.findChunks(ev, &st)
	out := sl.Tr.Store(st)
	sl.sparse.observe(ev, out.Stored, b.now)
	cause := sl.whyUnusable(ev, len(st.Engines), &out)
	if chunk {
		sl.noteChunk(ev, cause)
	}
	split := len(st.Engines) > len(ev.Hashes)
	if split && out.Orphaned > 0 && !sl.Inheriting() { // healing cannot find the derived hashes of a chunk's blocks
		cause = DropUnknownParent
	}
	sl.countStore(ev, cause, &out, b.now)
}

// removeOffloaded translates a removal from a lower tier that belongs to no tracked group. Its hashes may name chunks.
func (sl *Interpreter) removeOffloaded(ev *event.Event) {
	if ev.Tier == indexer.Host {
		sl.noteHostRemoval()
	}
	if !sl.admitRemoval(ev) {
		return
	}
	before := sl.N.Dropped
	switch {
	case !ev.Merged:
		sl.count(event.Removed, sl.removeLower(ev.Tier, sl.withChunks(ev.Hashes)))
	case slices.ContainsFunc(ev.Hashes, sl.isChunk): // each event has several blocks, but one result
		for hash := range slices.Chunk(ev.Hashes, 1) {
			sl.count(event.Removed, sl.removeLower(ev.Tier, sl.withChunks(hash)))
		}
	default:
		sl.countRemoval(ev, sl.removeLower(ev.Tier, ev.Hashes))
	}
	sl.countEvicted(ev.Tier, sl.N.Dropped-before)
}

// removeLower removes blocks from a lower tier, and counts the hashes that the tier did not hold.
func (sl *Interpreter) removeLower(tier indexer.Tier, hashes []uint64) translate.Outcome {
	out := sl.Tr.Remove(tier, hashes)
	sl.N.UnknownLower += uint64(out.Unknown)
	return out
}

// lastOffloads has, for each tier, the index in the batch of the last event that offloads a block, or 0 if there is
// none.
type lastOffloads [indexer.NumTiers]int32

// findOffloads returns the hashes that a batch offloads after a device removal. Connectors put their events at the end
// of the batch, and often omit the tokens or the namespace. Such an event can only add a tier to a mapped block, so
// claimOffloads must apply it before the device removal unmaps that block.
func (sl *Interpreter) findOffloads(events []event.Event) (offloads map[uint64]lastOffloads) {
	removed := false
	for i := range events {
		ev := &events[i]
		removed = removed || ev.Kind == event.Removed && ev.Tier == indexer.Device
		if !removed || !incompleteOffload(ev) {
			continue
		}
		if !sl.groups.mayIndex(ev) || sl.inTrackedGroup(ev) || chunkBlocks(ev, sl.Source.Group.BlockSize) > 0 {
			continue
		}
		if offloads == nil {
			offloads = map[uint64]lastOffloads{}
		}
		for _, h := range ev.Hashes {
			last := offloads[h]
			last[ev.Tier] = int32(i)
			offloads[h] = last
		}
	}
	return offloads
}

// claimOffloads must be called before a device removal. It claims the lower tiers to which later events of the batch
// offload the removed blocks. It lists those blocks in b.early, so that the later events are not counted as further
// copies. An offload that precedes the removal is not claimed again: it has been applied, and its tier may have evicted
// the block since.
func (sl *Interpreter) claimOffloads(hashes []uint64, b *batchState) {
	for i, h := range hashes {
		last := b.offloads[h]
		if slices.Max(last[:]) <= b.position || sl.Tr.Lookup(h) == translate.HashUnknown {
			continue
		}
		for tier := indexer.Host; tier < indexer.NumTiers; tier++ {
			if last[tier] > b.position {
				out := sl.Tr.Store(translate.Store{Tier: tier, Engines: hashes[i : i+1], Placeholder: true, Count: translate.CountNever})
				sl.N.Claimed += uint64(out.Claimed)
			}
		}
		if b.early == nil {
			b.early = map[uint64]bool{}
		}
		b.early[h] = true
	}
}
