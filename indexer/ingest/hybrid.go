package ingest

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxSizeRatio limits the ratio of the block sizes of two cache groups. DeepSeek V4 has 64.
const maxSizeRatio = 1 << 10

// groupOfStore describes the store's cache group in terms of registered blocks. The window is 0 if that is
// impossible. Only a full-attention group gives positions to blocks of another size. vLLM publishes no window
// for chunked local attention, so such a group requires the whole prefix, which suffices for any chunk size.
func groupOfStore(ev *event.Event, blockSize uint32, full bool) translate.Group {
	g := translate.Group{ID: uint16(ev.Group), Window: translate.WholePrefix}
	small := min(ev.BlockSize, blockSize)
	large := max(ev.BlockSize, blockSize)
	switch {
	case ev.Group > math.MaxUint16:
		return translate.Group{}
	case ev.Recurrent:
		return translate.Group{ID: g.ID, Window: 1}
	case small == large:
	case !full || !validRatio(small, large):
		return translate.Group{}
	case small == blockSize:
		g.Span = uint16(large / small)
	default:
		g.Split = uint16(large / small)
	}
	if ev.SlidingWindow > 1 {
		g.Window = (ev.SlidingWindow-2)/ev.BlockSize + 1
	} else if ev.SlidingWindow == 1 {
		g.Window = 1
	}
	return g
}

func validRatio(small, large uint32) bool {
	return small > 0 && large%small == 0 && large/small <= maxSizeRatio
}

// untrack marks the slot's scores as possibly too high. It keeps the first reason.
func (sl *Interpreter) untrack(ev *event.Event, remedy string) {
	if sl.groups.untracked == "" {
		sl.groups.untracked = fmt.Sprintf("cache group %d (block size %d, window %d) is not tracked, "+
			"so scores can be too high and responses are partial; %s",
			ev.Group, ev.BlockSize, ev.SlidingWindow, remedy)
		sl.Scratch.found.Untracked = true
	}
}

// findGroups learns the groups that a batch has besides the indexed one before it is applied,
// because their stores may precede those of the full-attention group.
func (sl *Interpreter) findGroups(events []event.Event) {
	t := sl.Tr
	if t == nil {
		return
	}
	further := sl.findSizes(events)
	full := false
	other := further
	for i := range events {
		if ev := &events[i]; deviceStore(ev) {
			full = full || ev.SpecKind != event.SpecOther
			other = other || ev.SpecKind == event.SpecOther
		}
	}
	sl.groups.named = sl.groups.named || full && other
	full = full || sl.groups.has
	hybrid, pathOnly := t.Hybrid()
	if pathOnly && full {
		sl.setHybrid(false)
		pathOnly = false
	}
	tracked := func(ev *event.Event) bool {
		if !deviceStore(ev) || ev.Group < 0 || sl.groups.indexes(ev.Group) {
			return false
		}
		return ev.SpecKind == event.SpecOther || further && otherSize(ev, sl.Source.Group.BlockSize)
	}
	if other && slices.ContainsFunc(events, func(ev event.Event) bool { return tracked(&ev) && t.Untracked(uint16(ev.Group)) }) {
		sl.noteLoss("an earlier release did not track one of the engine's cache groups")
	}
	for i := 0; other && i < len(events); i++ {
		ev := &events[i]
		if !tracked(ev) {
			continue
		}
		if ev.Recurrent {
			sl.groups.stateSize = max(sl.groups.stateSize, ev.BlockSize)
		} else if ev.SpecKind == event.SpecOther {
			sl.groups.windowSize = max(sl.groups.windowSize, ev.BlockSize)
		}
		group := groupOfStore(ev, sl.Source.Group.BlockSize, full)
		if group.Window > 0 && !hybrid {
			hybrid = true
			pathOnly = !full
			sl.setHybrid(pathOnly)
		}
		if group.Window == 0 || !t.AddGroup(group) {
			sl.untrack(ev, "register the block size of the full-attention layers, which must be a multiple or a divisor of this one")
		}
		chunked := ev.SpecKind == event.SpecOther && group.Window == translate.WholePrefix
		sl.groups.localChunks = sl.groups.localChunks || chunked
		sl.groups.split = sl.groups.split || group.Split > 0
		sl.Heal.Recurrent = sl.Heal.Recurrent || ev.Recurrent
	}
	sl.groups.hybrid = hybrid
	if hybrid {
		sl.reportTraits(catalog.Traits{Hybrid: true})
	}
}

// setHybrid changes the translator's mode, which drops the blocks that were indexed in the previous one.
func (sl *Interpreter) setHybrid(pathOnly bool) {
	before := sl.Tr.Stats().Dropped
	sl.Tr.SetHybrid(pathOnly)
	// Both were set without knowing the model's groups.
	sl.WrongSize = 0
	sl.groups.untracked = ""
	if dropped := sl.Tr.Stats().Dropped - before; dropped > 0 {
		sl.N.Dropped += dropped
		sl.noteLoss("the engine revealed another kind of cache group")
	}
}

// noteLoss counts and reports that blocks no longer score because of the engine's cache groups. The incarnation continues.
func (sl *Interpreter) noteLoss(why string) {
	f := &sl.Scratch.found
	sl.Missed = true // the engine still holds the blocks
	sl.Exact = false
	sl.Emptied = false
	sl.N.Clears[CauseCacheGroups]++
	f.Cleared = append(f.Cleared, why)
	f.Lost = true
	f.Error = "blocks cleared: " + why
}

// NeedsPrompts reports whether the model has no full attention, so that only queries give its blocks their positions.
// A query precedes its stores, so the slot must be healing before they arrive. A successor can tell before any batch.
func (sl *Interpreter) NeedsPrompts() bool {
	if sl.Tr == nil || len(sl.groups.kinds) > 0 && !sl.WindowOnly() {
		return false
	}
	hybrid, _ := sl.Tr.Hybrid()
	return hybrid
}

// stateGroup reports whether an event belongs to a tracked group besides the indexed one.
func (sl *Interpreter) stateGroup(ev *event.Event) bool {
	if sl.Tr == nil || ev.Group < 0 || ev.Group > math.MaxUint16 {
		return false
	}
	_, ok := sl.Tr.Group(uint16(ev.Group))
	return ok
}

// stateEvent translates a store or removal of such a group.
func (sl *Interpreter) stateEvent(ev *event.Event, count translate.Counting, now time.Time) {
	t := sl.Tr
	id := uint16(ev.Group)
	hashes := ev.Hashes
	if len(sl.groups.drafter.witnesses) > 0 && ev.Tier == indexer.Device {
		sl.groups.drafter.observe(ev, sl.MissedStores())
	}
	if ev.Kind == event.Removed {
		sl.countRemoval(ev, t.RemoveGroup(id, ev.Tier, hashes))
		return
	}
	group, _ := t.Group(id)
	report := ev.Tier == indexer.Device && count == translate.CountNever
	switch {
	case inside(ev, group, sl.Source.Group.BlockSize) && !sl.groups.resumesInside(ev.BlockSize):
		return
	case report && sl.groups.drafter.windowOptional() && ev.SlidingWindow > 0:
		hashes = nil
	case report:
		hashes = neededForHit(ev, group)
		sl.groups.chunked = sl.groups.chunked || len(hashes) < len(ev.Hashes) && group.Window == translate.WholePrefix
	}
	out := t.StoreGroup(id, ev.Tier, hashes, count)
	if sl.WindowOnly() && ev.Tier == indexer.Device {
		sl.Heal.HashAlong(ev)
		if hashesEveryBlock(ev) && ev.BlockSize == sl.Source.Group.BlockSize {
			st := sl.describe(ev, translate.CountNever)
			if !sl.admitAdapter(ev, &st, now) {
				sl.count(event.Stored, out)
				return
			}
			out = sl.Tr.Store(st)
		}
		sl.Heal.PlaceWindow(ev, now)
	}
	sl.count(event.Stored, out)
}

// placePieces places the blocks of groups with a smaller block size, once the batch's events are applied.
func (sl *Interpreter) placePieces(events []event.Event) {
	for i := range events {
		if ev := &events[i]; deviceStore(ev) && ev.BlockSize < sl.Source.Group.BlockSize && sl.stateGroup(ev) {
			sl.Tr.PlacePieces(uint16(ev.Group), ev.Parent, ev.Hashes)
		}
	}
}
