package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// This file is the path of a batch, from top to bottom. A plain store or removal is one of the device tier, for a
// model with only full attention and without an adapter. Every other case is a branch, with its condition here and its
// file beside the call. No branch calls back into this file.

// Apply translates the events of a batch. The caller calls it between the slot's Begin and End. The result is valid
// until the next call with the same Scratch.
func (sl *Interpreter) Apply(events []event.Event, now time.Time) *Findings {
	sl.Scratch.found = Findings{}
	b := batchState{now: now}
	sl.prepare(events, &b)
	for i := range events {
		b.position = int32(i)
		if sl.groups.hybrid {
			sl.applyInHybridOrder(events, i, &b)
			continue
		}
		sl.findReport(events, i, &b)
		sl.applyEvent(&events[i], &b)
	}
	if sl.groups.hybrid {
		sl.finishTracked(events, now) // tracked.go
	}
	sl.stateDoubts() // doubts.go
	return &sl.Scratch.found
}

// prepare reads the whole batch before its first event is applied, because later events can change what an earlier
// one means.
func (sl *Interpreter) prepare(events []event.Event, b *batchState) {
	sl.findRoots(events)
	otherGroups := false
	offloads := false
	for i := range events {
		switch ev := &events[i]; {
		case ev.Kind != event.Stored:
		case ev.Tier != indexer.Device:
			offloads = true
		case ev.SpecKind == event.SpecOther, otherSize(ev, sl.Source.Group.BlockSize):
			otherGroups = true
		}
	}
	hybridSlot, _ := sl.Tr.Hybrid() // true after a failover too, before any batch has shown the groups
	if otherGroups || hybridSlot || sl.groups.hybrid {
		sl.findGroups(events) // hybrid.go
	}
	if offloads {
		b.offloads = sl.findOffloads(events) // offload.go
	}
}

// findRoots treats a parent hash of 0 as the root, which is how llm-d-inference-sim encodes the root. It stops doing so
// once the stream has stored a block with the hash 0. In LMCache's stores, 0 means an unnamed parent instead (see
// placeChunk), unless the device's stores use it for the root too.
func (sl *Interpreter) findRoots(events []event.Event) {
	for i := 0; i < len(events) && !sl.storedZero; i++ {
		ev := &events[i]
		if ev.HasParent && ev.Parent == 0 {
			stored := sl.Tr.Lookup(0) != translate.HashUnknown // inherited or healed
			sl.zeroIsRoot = sl.zeroIsRoot || !stored && deviceStore(ev)
			ev.HasParent = stored || chunkForm(ev) && !sl.zeroIsRoot
		}
		sl.storedZero = ev.Kind == event.Stored && slices.Contains(ev.Hashes, 0)
	}
}

// findReport sets b.report for events[i]. A full report repeats blocks that the engine holds already, so its
// stores must not count as further copies. One decision covers all the root stores of a request.
func (sl *Interpreter) findReport(events []event.Event, i int, b *batchState) {
	if b.roots == 0 {
		b.report = false
		if sl.mayBeginReport(&events[i]) {
			b.roots, b.report = sl.rootStores(events[:i], events[i:]) // reports.go
		}
	}
	b.roots = max(b.roots-1, 0)
}

// mayBeginReport reports whether an event has the form of a full report's first store: a root store of vLLM's device
// tier.
func (sl *Interpreter) mayBeginReport(ev *event.Event) bool {
	rootStore := deviceStore(ev) && !ev.HasParent
	return rootStore && ev.Group >= 0 && !sl.Reg.NoFullReports
}

// applyEvent translates one event, and then passes it to healing together with its effect. A store that has become
// orphans, for example, shows that the slot has missed the store of its parent.
func (sl *Interpreter) applyEvent(ev *event.Event, b *batchState) {
	n := &sl.N
	stored := n.Stored + n.Claimed + n.Orphaned
	orphaned := n.Orphaned
	unknown := n.Unknown
	switch {
	case ev.Kind == event.Cleared:
		sl.clear(ev.Tier)
	case sl.groups.hybrid && sl.inTrackedGroup(ev):
		sl.applyTracked(ev, sl.counting(ev, b), b.now) // tracked.go
	case ev.Kind == event.Stored:
		sl.store(ev, b)
	default:
		sl.remove(ev, b)
	}
	effect := EventEffect{
		Stored:   n.Stored+n.Claimed+n.Orphaned > stored,
		Orphaned: n.Orphaned > orphaned,
		Unknown:  n.Unknown > unknown,
	}
	sl.Heal.Observe(ev, effect, b.now) // heal.go
}

// store translates a store that belongs to no tracked group.
func (sl *Interpreter) store(ev *event.Event, b *batchState) {
	sl.Doubts.NoteStore(ev.Tier)
	if ev.Tier != indexer.Device {
		sl.storeOffloaded(ev, b) // offload.go
		return
	}
	if !sl.admitGroup(ev, b.now) { // groups.go
		return
	}
	st := sl.describe(ev, sl.counting(ev, b))                  // describe.go
	if ev.LoraName != "" && !sl.admitAdapter(ev, &st, b.now) { // adapters.go
		sl.count(event.Stored, translate.Outcome{Uncredited: len(ev.Hashes)})
		return
	}
	if sl.copies.unproved {
		sl.proveRepeats(st) // copies.go
	}
	if sl.countsCopies(ev) {
		sl.followStore(&st) // missedcopies.go
	}
	out := sl.Tr.Store(st)
	if out.Orphaned > 0 {
		sl.copies.lackedAt = sl.copies.evicted + 1
	}
	if sl.sparse.hashOnly {
		sl.sparse.observe(ev, out.Stored, b.now) // sparse.go
	}
	cause := sl.whyUnusable(ev, len(st.Engines), &out) // outcomes.go
	sl.countStore(ev, cause, &out, b.now)
}

// remove translates a removal that belongs to no tracked group.
func (sl *Interpreter) remove(ev *event.Event, b *batchState) {
	if sl.sparse.hashOnly {
		sl.sparse.exclude(ev.Hashes) // sparse.go
	}
	if ev.Tier != indexer.Device {
		sl.removeOffloaded(ev) // offload.go
		return
	}
	if !sl.admitRemoval(ev) { // groups.go
		return
	}
	if b.offloads != nil {
		sl.claimOffloads(ev.Hashes, b) // offload.go
	}
	out := sl.Tr.Remove(indexer.Device, ev.Hashes)
	sl.countRemoval(ev, out) // outcomes.go
	sl.countEvicted(indexer.Device, uint64(out.Dropped))
	if out.Dropped > 0 && sl.countsCopies(ev) {
		sl.followRemoval(ev.Hashes, b.now) // missedcopies.go
	}
}

// clear translates a clear of one tier or of all tiers.
func (sl *Interpreter) clear(tier indexer.Tier) {
	sl.noteClear(tier) // doubts.go
	sl.count(event.Cleared, sl.Tr.Clear(tier))
	if tier == indexer.AllTiers {
		sl.Degraded = "" // a full clear also removes the blocks whose removal was lost
	}
}

// applyInHybridOrder is the body of Apply's loop for a hybrid model. It changes the order of neighboring events where
// the result is the same and the translator has less to do; see orderRemovals and waits in tracked.go.
func (sl *Interpreter) applyInHybridOrder(events []event.Event, i int, b *batchState) {
	ev := &events[i]
	if i+1 < len(events) {
		sl.orderRemovals(ev, &events[i+1])
	}
	// A waiting store may be overtaken only by device stores, and the test for a report reads the groups' counts.
	if !deviceStore(ev) || b.roots == 0 && sl.mayBeginReport(ev) {
		sl.applyWaiting(b.now)
	}
	sl.findReport(events, i, b)
	if sl.waits(ev) {
		sl.Scratch.waiting = append(sl.Scratch.waiting, waitingStore{ev, sl.counting(ev, b)})
		return
	}
	sl.applyEvent(ev, b)
	sl.applyWaiting(b.now)
}

// batchState is the state that the events of one batch share.
type batchState struct {
	now      time.Time
	position int32                   // the index of the current event, for claimOffloads
	report   bool                    // the current event may be part of a full report (reports.go)
	roots    int                     // the number of further events to which report applies
	offloads map[uint64]lastOffloads // see findOffloads
	early    map[uint64]bool         // see claimOffloads
}
