package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// This file names the steps of a batch, a store and a removal in their order. Each step is in another file, and the
// comment beside its call says which. No step calls back into this file.

// batchState is the state that the events of one batch share.
type batchState struct {
	now      time.Time
	position int32                   // of the current event
	report   bool                    // the current event may be part of a full report (reports.go)
	roots    int                     // the root stores that report still applies to
	offloads map[uint64]lastOffloads // see findOffloads
	early    map[uint64]bool         // see claimOffloads
}

// Apply translates the events of a batch, between the slot's Begin and End.
// The result is valid until the next call with the same Scratch.
func (sl *Interpreter) Apply(events []event.Event, now time.Time) *Findings {
	sl.Scratch.found = Findings{}
	b := batchState{now: now}
	sl.findRoots(events)                 // chunks.go
	sl.findGroups(events)                // hybrid.go
	b.offloads = sl.findOffloads(events) // offload.go
	for i := range events {
		ev := &events[i]
		b.position = int32(i)
		if sl.groups.hybrid && i+1 < len(events) {
			sl.orderRemovals(ev, &events[i+1]) // hybrid.go
		}
		if b.roots == 0 {
			b.report = false
			if sl.mayBeginReport(ev) { // reports.go
				sl.applyWaiting(now)
				b.roots, b.report = sl.rootStores(events[:i], events[i:])
			}
		}
		b.roots = max(b.roots-1, 0)
		if sl.waits(ev) { // hybrid.go
			sl.Scratch.waiting = append(sl.Scratch.waiting, waitingStore{ev, sl.counting(ev, &b)})
			continue
		}
		if !deviceStore(ev) {
			sl.applyWaiting(now)
		}
		sl.applyEvent(ev, &b)
		sl.applyWaiting(now)
	}
	sl.applyWaiting(now)
	if sl.groups.split {
		sl.placePieces(events) // hybrid.go
	}
	sl.stateDoubts() // doubts.go
	return &sl.Scratch.found
}

// findRoots treats a parent hash of 0 as the root, which is how llm-d-inference-sim encodes it. It stops
// doing so once the stream has stored a block with that hash. LMCache means an unnamed parent; see placeChunk.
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

// mayBeginReport reports whether an event has the form of a full report's first store.
func (sl *Interpreter) mayBeginReport(ev *event.Event) bool {
	rootStore := deviceStore(ev) && !ev.HasParent
	return rootStore && ev.Group >= 0 && !sl.Reg.NoFullReports
}

// applyEvent translates one event, and shows healing its effect.
func (sl *Interpreter) applyEvent(ev *event.Event, b *batchState) {
	n := &sl.N
	stored := n.Stored + n.Claimed + n.Orphaned
	orphaned := n.Orphaned
	unknown := n.Unknown
	switch {
	case ev.Kind == event.Cleared:
		sl.clear(ev.Tier)
	case sl.stateGroup(ev):
		sl.applyTracked(ev, sl.counting(ev, b), b.now)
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

// store translates a store that belongs to no tracked group besides the indexed one.
func (sl *Interpreter) store(ev *event.Event, b *batchState) {
	sl.Doubts.NoteStore(ev.Tier)

	// Is it to be indexed?
	chunk := chunkForm(ev)
	if chunk && !sl.admitChunk(ev) { // chunks.go
		return
	}
	if !sl.admitGroup(ev, b.now) { // groups.go
		return
	}

	// Below which parent?
	placed := named
	if chunk {
		placed = sl.placeChunk(ev) // chunks.go
	}
	if placed == unplaced {
		sl.dropChunk(ev, b.now)
		return
	}

	// With which content, and in which namespace?
	st := sl.describe(ev, sl.counting(ev, b)) // describe.go
	st.Placeholder = st.Placeholder || placed == repeated
	if !sl.admitAdapter(ev, &st, b.now) { // adapters.go
		sl.count(event.Stored, translate.Outcome{Uncredited: len(ev.Hashes)})
		return
	}

	// Translate it.
	if sl.copies.unproved && deviceStore(ev) {
		sl.proveRepeats(st) // copies.go
	}
	sl.findChunks(ev, &st) // offload.go
	out := sl.Tr.Store(st)

	// Record the outcome.
	sl.sparse.observe(ev, out.Stored, b.now)           // sparse.go
	cause := sl.whyUnusable(ev, len(st.Engines), &out) // outcomes.go
	if chunk {
		sl.noteChunk(ev, cause) // chunks.go
	}
	sl.countStore(ev, len(st.Engines) > len(ev.Hashes), cause, &out, b.now) // outcomes.go
}

// remove translates a removal that belongs to no tracked group besides the indexed one.
func (sl *Interpreter) remove(ev *event.Event, b *batchState) {
	sl.sparse.exclude(ev.Hashes) // sparse.go
	if ev.Tier == indexer.Host {
		sl.noteHostRemoval() // chunks.go
	}
	if !sl.admitRemoval(ev) { // groups.go
		return
	}
	before := sl.N.Dropped
	if ev.Tier == indexer.Device {
		if b.offloads != nil {
			sl.claimOffloads(ev.Hashes, b) // offload.go
		}
		out := sl.Tr.Remove(ev.Tier, ev.Hashes)
		sl.countRemoval(ev, out) // outcomes.go
	} else {
		sl.removeOffloaded(ev) // offload.go
	}
	sl.countEvicted(ev.Tier, sl.N.Dropped-before) // outcomes.go
}

func (sl *Interpreter) clear(tier indexer.Tier) {
	sl.noteClear(tier) // doubts.go
	sl.count(event.Cleared, sl.Tr.Clear(tier))
	if tier == indexer.AllTiers {
		sl.Degraded = "" // a full clear also removes the blocks whose removal was lost
	}
}
