package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// orderRemovals lets another group's removal overtake the indexed group's. They commute, and a block that no group
// holds is cheaper to remove.
func (sl *Interpreter) orderRemovals(first, second *event.Event) {
	if first.Kind != event.Removed || second.Kind != event.Removed || first.Tier != second.Tier {
		return
	}
	if !sl.stateGroup(first) && sl.stateGroup(second) {
		*first, *second = *second, *first
	}
}

// remove translates a removal that belongs to no tracked group besides the indexed one.
func (sl *Interpreter) remove(ev *event.Event, b *batchState) {
	if ev.Tier == indexer.Host {
		sl.noteHostRemoval()
	}
	switch {
	case !sl.groups.remove(ev):
		sl.N.OtherGroupBlocks += uint64(len(ev.Hashes))
		sl.N.Events[event.Removed][ResultOtherGroup] += sentEvents(ev)
	case ev.Tier == indexer.Device:
		if b.offloads != nil {
			sl.claimOffloads(ev.Hashes, b)
		}
		sl.countRemoval(ev, sl.Tr.Remove(ev.Tier, ev.Hashes))
	case !ev.Merged:
		sl.count(event.Removed, sl.removeLower(ev.Tier, sl.withChunks(ev.Hashes)))
	case slices.ContainsFunc(ev.Hashes, sl.isChunk): // each event has several blocks, but one result
		for hash := range slices.Chunk(ev.Hashes, 1) {
			sl.count(event.Removed, sl.removeLower(ev.Tier, sl.withChunks(hash)))
		}
	default:
		sl.countRemoval(ev, sl.removeLower(ev.Tier, ev.Hashes))
	}
}

func (sl *Interpreter) removeLower(tier indexer.Tier, hashes []uint64) translate.Outcome {
	out := sl.Tr.Remove(tier, hashes)
	sl.N.UnknownLower += uint64(out.Unknown)
	return out
}

// sentEvents returns the number of the engine's events that a decoded one stands for.
func sentEvents(ev *event.Event) uint64 {
	if ev.Merged {
		return uint64(len(ev.Hashes))
	}
	return 1
}

// countRemoval is count for a removal with one hash for each block. Merged events count as the engine sent them.
func (sl *Interpreter) countRemoval(ev *event.Event, out translate.Outcome) {
	if !ev.Merged {
		sl.count(event.Removed, out)
		return
	}
	sl.countBlocks(&out)
	results := &sl.N.Events[event.Removed]
	results[ResultUnknownBlock] += uint64(out.Unknown)
	results[ResultApplied] += uint64(len(ev.Hashes) - out.Unknown)
}
