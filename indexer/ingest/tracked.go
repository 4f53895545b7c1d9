package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// This file applies the events of a hybrid model's tracked cache groups, which are all groups besides the indexed one.

// orderRemovals swaps two neighboring removals from one tier if the first belongs to the indexed group and the second
// to a tracked group. The result is the same in either order, but the translator removes a block more cheaply once no
// tracked group holds it.
func (sl *Interpreter) orderRemovals(first, second *event.Event) {
	if first.Kind != event.Removed || second.Kind != event.Removed || first.Tier != second.Tier {
		return
	}
	if !sl.inTrackedGroup(first) && sl.inTrackedGroup(second) {
		*first, *second = *second, *first
	}
}

// waits reports whether an event is a tracked group's device store that should wait for the full-attention store after
// it. That store maps the hashes, and the translator counts mapped hashes more cheaply.
func (sl *Interpreter) waits(ev *event.Event) bool {
	return deviceStore(ev) && sl.inTrackedGroup(ev) && !sl.WindowOnly()
}

// applyWaiting applies the stores that have waited in Scratch.waiting; see waits.
func (sl *Interpreter) applyWaiting(now time.Time) {
	sc := sl.Scratch
	for i, w := range sc.waiting {
		sl.applyTracked(w.event, w.count, now)
		sl.Heal.Observe(w.event, EventEffect{}, now)
		sc.waiting[i].event = nil // it would keep the batch in memory
	}
	sc.waiting = sc.waiting[:0]
}

// applyTracked translates a store or removal of a tracked group. Such an event changes only the group's counts, from
// which the translator derives the checkpoints.
func (sl *Interpreter) applyTracked(ev *event.Event, count translate.Counting, now time.Time) {
	id := uint16(ev.Group)
	blockSize := sl.Source.Group.BlockSize
	if len(sl.groups.drafter.witnesses) > 0 && ev.Tier == indexer.Device {
		sl.groups.drafter.observe(ev, sl.MissedStores()) // drafter.go
	}
	if ev.Kind == event.Removed {
		sl.countRemoval(ev, sl.Tr.RemoveGroup(id, ev.Tier, ev.Hashes))
		return
	}
	group, _ := sl.Tr.Group(id)
	if inside(ev, group, blockSize) && !sl.groups.resumesInside(ev.BlockSize) {
		return
	}
	hashes := sl.provedHashes(ev, group, count) // reports.go
	out := sl.Tr.StoreGroup(id, ev.Tier, hashes, count)

	// A model without full attention has no other stores, so these stores and healing must also supply the blocks'
	// positions.
	if sl.WindowOnly() && ev.Tier == indexer.Device {
		sl.Heal.HashAlong(ev) // heal.go
		if hashesEveryBlock(ev) && ev.BlockSize == blockSize {
			st := sl.describe(ev, translate.CountNever)
			if !sl.admitAdapter(ev, &st, now) {
				sl.count(event.Stored, out)
				return
			}
			out = sl.Tr.Store(st)
		}
		sl.Heal.PlaceWindow(ev, now) // heal.go
	}
	sl.count(event.Stored, out)
}

// finishTracked applies what remains of the tracked groups' events at the end of a batch.
func (sl *Interpreter) finishTracked(events []event.Event, now time.Time) {
	sl.applyWaiting(now)
	if sl.groups.split {
		sl.placePieces(events)
	}
}

// placePieces assigns the blocks of tracked groups with a smaller block size to the indexed blocks that contain them.
// It runs after the batch's events, because the indexed blocks may be stored later in the batch.
func (sl *Interpreter) placePieces(events []event.Event) {
	for i := range events {
		if ev := &events[i]; deviceStore(ev) && ev.BlockSize < sl.Source.Group.BlockSize && sl.inTrackedGroup(ev) {
			sl.Tr.PlacePieces(uint16(ev.Group), ev.Parent, ev.Hashes)
		}
	}
}
