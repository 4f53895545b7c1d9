package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// vLLM announces and removes every physical copy of a block, so its stores are counted. A
// request with kv_cache_report_mode=full also announces the blocks that it reuses, in the
// same form but without a removal of their own. Such a report is a store from the root in
// each cache group. It lists every position, also those that a window group does not hold.
// A store mistaken for a report lowers a score; the opposite mistake raises one. So such a
// store is counted only if it has a block that the engine cannot have held before.

func deviceStore(ev *engine.Event) bool {
	return ev.Kind == engine.Stored && ev.Tier == indexer.Device
}

// rootStores takes the root stores that begin events, one for each cache group. It returns
// their number and whether they may be a report. before is the earlier part of the batch.
func (sl *slot) rootStores(before, events []engine.Event) (n int, report bool) {
	var hashes []uint64
	dense := true
	for ; n < len(events); n++ {
		ev := &events[n]
		if !deviceStore(ev) || ev.HasParent || n > 0 && ev.Group <= events[n-1].Group {
			break
		}
		if ev.BlockSize == sl.src.spec.Group.BlockSize {
			hashes = ev.Hashes
			dense = dense && len(ev.Tokens) > 0
		}
	}
	t, ok := sl.tr.(fullTranslator)
	if !ok || !dense || len(hashes) == 0 {
		return n, false
	}
	// A load from a lower tier stores the whole prefix again, and beside it at most the state at
	// its end. A report would list that group from the root too.
	loaded := func(ev *engine.Event) bool {
		return deviceStore(ev) && ev.HasParent && (len(ev.Hashes) == 0 || ev.Hashes[len(ev.Hashes)-1] == hashes[len(hashes)-1]) &&
			sl.stateGroup(ev) && !slices.ContainsFunc(events[:n], func(root engine.Event) bool { return root.Group == ev.Group })
	}
	if len(before) > 0 && loaded(&before[len(before)-1]) || n < len(events) && loaded(&events[n]) {
		return n, false
	}
	// A request's new blocks follow its report, which may name blocks that were missed unnoticed.
	next := slices.IndexFunc(events[n:], func(ev engine.Event) bool { return deviceStore(&ev) })
	continued := next >= 0 && events[n+next].HasParent && events[n+next].Parent == hashes[len(hashes)-1]
	return n, t.MayBeReport(hashes, sl.missedStores()) || continued
}

// missedStores reports whether the engine may hold blocks that no ingest node of this
// incarnation has indexed. Unlike missedBatches, it is false after an exact failover.
func (sl *slot) missedStores() bool {
	return sl.missedBatches() && !sl.heal.exact || sl.degraded != "" || sl.short()
}

// complete reports whether the index has every copy that the engine holds.
func (sl *slot) complete() bool {
	t, ok := sl.tr.(fullTranslator)
	return !sl.missedStores() && (!ok || t.Complete())
}
