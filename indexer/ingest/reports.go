package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// vLLM announces and removes every physical copy of a block, so ingest counts its stores. A request with
// kv_cache_report_mode=full also announces the blocks that it reuses. This full report has the same form as a
// store, but no removal of its own follows. It consists of one store from the root per cache group, and lists
// every position, including those that a window group does not hold.
//
// Mistaking a store for a report lowers a score, and the opposite mistake raises one. A store of this form is
// therefore counted only if the engine cannot have hit it, because some group lacked a block that the hit needs.
// That is the usual case: vLLM recomputes a prompt from the root as soon as its window is gone.

// neededForHit returns those hashes of a root store that its group must hold for a hit at the store's end: the last
// window. They are all that a report proves. For chunked local attention the result is empty, because events do not
// show where the last chunk begins.
func neededForHit(ev *event.Event, g translate.Group) []uint64 {
	if g.Window == translate.WholePrefix && !fullStore(ev) {
		return nil
	}
	return ev.Hashes[len(ev.Hashes)-int(min(uint32(len(ev.Hashes)), g.Window)):]
}

// lackingBlock searches root stores that end in the hash last for a block that a hit needs, and that its tracked group
// provably lacks. If there is one, the engine cannot have hit the prefix, and has recomputed it.
func (sl *Interpreter) lackingBlock(roots []event.Event, last uint64) (_ groupBlock, ok bool) {
	if sl.MissedStores() {
		return groupBlock{}, false
	}
	for i := range roots {
		ev := &roots[i]
		if !sl.inTrackedGroup(ev) || len(ev.Hashes) == 0 || ev.Hashes[len(ev.Hashes)-1] != last {
			continue
		}
		g, _ := sl.Tr.Group(uint16(ev.Group))
		for hash := range slices.Chunk(neededForHit(ev, g), 1) {
			if sl.Tr.Lacks(g.ID, hash) {
				return groupBlock{ev.Group, hash[0]}, true
			}
		}
	}
	return groupBlock{}, false
}

// rootStores examines the root stores of one request at the start of events, at most one for each cache group. It
// returns their number, and whether they may be a full report. before is the earlier part of the batch.
//
// The stores are no report if they omit hashes, if they load the prefix from a lower tier, or if the engine provably
// lacked one of the blocks.
func (sl *Interpreter) rootStores(before, events []event.Event) (n int, report bool) {
	var hashes []uint64
	var root *event.Event // the store with those hashes, in the registered block size
	dense := true
	group := int64(-1)
	blockSize := sl.Source.Group.BlockSize
	for ; n < len(events); n++ {
		ev := &events[n]
		if n > 0 && sl.partial(ev) {
			continue
		}
		if !deviceStore(ev) || ev.HasParent || ev.Group <= group {
			break
		}
		if ev.BlockSize == blockSize {
			root = ev
			hashes = ev.Hashes
		}
		group = ev.Group
		dense = dense && hashesEveryBlock(ev)
	}
	if !dense || len(hashes) == 0 {
		return n, false
	}
	last := hashes[len(hashes)-1]
	if len(before) > 0 && sl.endsLoad(&before[len(before)-1], events[:n], last) {
		return n, false
	}
	if n < len(events) && sl.endsLoad(&events[n], events[:n], last) {
		return n, false
	}
	next := slices.IndexFunc(events[n:], func(ev event.Event) bool { return deviceStore(&ev) && !sl.partial(&ev) })
	continued := next >= 0 && events[n+next].HasParent && events[n+next].Parent == last
	lacking, recomputed := sl.lackingBlock(events[:n], last)
	if recomputed && !continued && !sl.groups.drafter.windowOptional() {
		return n, false
	}
	// A request's new blocks follow its report. This identifies a report even if it names blocks that were missed.
	// They also follow the load of a prefix that fits into the windows, whose blocks a lower tier has kept mapped.
	identified := continued && sl.Tr.Lookup(last) != translate.HashHeld
	// A hybrid slot must mark every uncounted store, because it then lacks the blocks before the last window.
	store := sl.describe(root, translate.CountNever)
	missed := sl.MissedStores() || identified && sl.groups.hybrid
	report = sl.Tr.StoreMayBeReport(store, missed) || identified
	if report && recomputed && continued {
		sl.groups.drafter.add(lacking)
	}
	if report && continued && !recomputed && sl.extendsHeld(&events[n+next]) {
		sl.copies.reportAt = sl.copies.evicted + 1
	}
	if report && !continued && !sl.WindowOnly() { // a recomputation would have its new blocks in the same store
		sl.noteRepeat(store)
	}
	return n, report
}

// extendsHeld reports whether a store begins exactly where the known blocks end, as the store after a hit does. That
// tells a hit from a recomputed prompt, whose second chunk can also be in the batch of its first but begins anywhere.
func (sl *Interpreter) extendsHeld(ev *event.Event) bool {
	if len(ev.Hashes) == 0 {
		return false
	}
	return sl.Tr.Lookup(ev.Parent) == translate.HashHeld && sl.Tr.Lookup(ev.Hashes[0]) == translate.HashUnknown
}

// endsLoad reports whether ev shows that the root stores, which end in the hash last, are a load from a lower tier. A
// load stores the whole prefix again, but the store of a window or Mamba group begins at the last window. A report
// would list that group from the root too.
//
// The hashes of ev are no evidence, because such a store names only the blocks that the group retains: all, none, or
// those before a checkpoint inside the window.
func (sl *Interpreter) endsLoad(ev *event.Event, roots []event.Event, last uint64) bool {
	if !deviceStore(ev) || !ev.HasParent || ev.Parent == last {
		return false
	}
	return sl.inTrackedGroup(ev) && !slices.ContainsFunc(roots, func(root event.Event) bool { return root.Group == ev.Group })
}

// partial reports whether a store ends inside a block of a full-attention group.
func (sl *Interpreter) partial(ev *event.Event) bool {
	if !sl.inTrackedGroup(ev) {
		return sl.groups.partial(ev, sl.Source.Group.BlockSize)
	}
	g, _ := sl.Tr.Group(uint16(ev.Group))
	return inside(ev, g, sl.Source.Group.BlockSize)
}

// provedHashes returns the hashes of a tracked group's store that the group certainly holds. A real store proves all
// its hashes. A possible report lists every position, but proves only the blocks that a hit needs.
func (sl *Interpreter) provedHashes(ev *event.Event, group translate.Group, count translate.Counting) []uint64 {
	if report := ev.Tier == indexer.Device && count == translate.CountNever; !report {
		return ev.Hashes
	}
	if sl.groups.drafter.windowOptional() && ev.SlidingWindow > 0 {
		return nil
	}
	hashes := neededForHit(ev, group)
	sl.groups.chunked = sl.groups.chunked || len(hashes) < len(ev.Hashes) && group.Window == translate.WholePrefix
	return hashes
}
