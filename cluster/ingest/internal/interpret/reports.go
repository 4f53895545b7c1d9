package interpret

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// vLLM announces and removes every physical copy of a block, so ingest counts its stores. A request with
// kv_cache_report_mode=full also announces the blocks that it reuses. This full report has the same form as a
// store, but no removal of its own follows. It consists of one store from the root per cache group, and lists
// every position, including those that a window group does not hold.
//
// Mistaking a store for a report lowers a score, and the opposite mistake raises one. A store of this form is
// therefore counted only if it has a block that the engine cannot have held before.

func deviceStore(ev *engine.Event) bool {
	return ev.Kind == engine.Stored && ev.Tier == indexer.Device
}

func hashesEveryBlock(ev *engine.Event) bool { return len(ev.Tokens) > 0 && !ev.Sparse }

// rootStores examines the root stores at the start of events, at most one per cache group. It returns their
// number and whether they may be a full report. before is the earlier part of the batch.
func (sl *Slot) rootStores(before, events []engine.Event) (n int, report bool) {
	var hashes []uint64
	dense, group, blockSize := true, int64(-1), sl.Source.Group.BlockSize
	for ; n < len(events); n++ {
		ev := &events[n]
		if n > 0 && sl.groups.partial(ev, blockSize) {
			continue
		}
		if !deviceStore(ev) || ev.HasParent || ev.Group <= group {
			break
		}
		if ev.BlockSize == blockSize {
			hashes = ev.Hashes
		}
		group, dense = ev.Group, dense && hashesEveryBlock(ev)
	}
	if sl.Full == nil || !dense || len(hashes) == 0 {
		return n, false
	}
	// A load from a lower tier stores the whole prefix again, and for a window or Mamba group at most the
	// state at the prefix's end. A report would list that group from the root too.
	loaded := func(ev *engine.Event) bool {
		return deviceStore(ev) && ev.HasParent && (len(ev.Hashes) == 0 || ev.Hashes[len(ev.Hashes)-1] == hashes[len(hashes)-1]) &&
			sl.stateGroup(ev) && !slices.ContainsFunc(events[:n], func(root engine.Event) bool { return root.Group == ev.Group })
	}
	if len(before) > 0 && loaded(&before[len(before)-1]) || n < len(events) && loaded(&events[n]) {
		return n, false
	}
	// A request's new blocks follow its report. This identifies a report even if it names blocks that were missed.
	next := slices.IndexFunc(events[n:], func(ev engine.Event) bool { return deviceStore(&ev) && !sl.groups.partial(&ev, blockSize) })
	continued := next >= 0 && events[n+next].HasParent && events[n+next].Parent == hashes[len(hashes)-1]
	return n, sl.Full.MayBeReport(hashes, sl.MissedStores()) || continued
}
