package ingest

import (
	"fmt"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A hybrid model has sliding-window or Mamba cache groups beside its full-attention group, or only such groups. The
// engine can resume a prompt only where every group holds what it needs, so the translator tracks those groups. This
// file finds them in a batch, and tracked.go applies their events.

// maxSizeRatio limits the ratio of the block sizes of two cache groups. DeepSeek V4 has 64.
const maxSizeRatio = 1 << 10

// groupOfStore describes the cache group of a store in terms of registered blocks. The result has the window 0 if the
// group cannot be tracked. full is true if the model has a full-attention group, which blocks of another size need for
// their positions.
//
// vLLM publishes no window for chunked local attention. Such a group is therefore required to hold the whole prefix,
// which suffices for any chunk size.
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

// findGroups makes the translator track the KV cache groups of a batch's device stores, other than the indexed group.
// The first trackable group switches the translator to hybrid mode, and a change of mode drops the indexed blocks. A
// group that cannot be tracked causes a warning. findGroups runs before the batch is applied, because the stores of
// tracked groups may precede those of the full-attention group.
func (sl *Interpreter) findGroups(events []event.Event) {
	t := sl.Tr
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

// setHybrid changes the translator's mode, which drops the blocks that were indexed in the previous mode. pathOnly is
// true for a model without a full-attention group.
func (sl *Interpreter) setHybrid(pathOnly bool) {
	before := sl.Tr.Stats().Dropped
	sl.Tr.SetHybrid(pathOnly)
	// Both warnings were set without knowing the model's groups.
	sl.WrongSize = 0
	sl.groups.untracked = ""
	if dropped := sl.Tr.Stats().Dropped - before; dropped > 0 {
		sl.N.Dropped += dropped
		sl.noteLoss("the engine revealed another kind of cache group")
	}
}

// NeedsPrompts reports whether the model may have no full-attention group. The stores of such a model omit the blocks'
// positions, and only the tokens of queries can supply them (healwindow.go). A query precedes its stores, so the slot
// must already be healing when the query arrives. After a failover, a hybrid slot counts as such a model unless its
// cursor or a store has shown an indexed group.
func (sl *Interpreter) NeedsPrompts() bool {
	if sl.Tr == nil || len(sl.groups.kinds) > 0 && !sl.WindowOnly() {
		return false
	}
	hybrid, _ := sl.Tr.Hybrid()
	return hybrid
}

// A model can have full-attention groups of several block sizes, as with a drafter. The one with the registered
// size is indexed. Each further one is tracked like a window that covers the whole prefix. Groups of the indexed
// one's size need no tracking, because vLLM evicts the first group's block before theirs.
//
// vLLM also stores the end of a prompt inside a block. Such a partial store has one hash and the size at which
// vLLM hashes, which divides all others. It therefore does not show the size of its group.

// findSizes records the full-attention groups whose block size is not the registered one. It reports whether the batch
// has such a group and some other group is indexed, so that the former is to be tracked.
func (sl *Interpreter) findSizes(events []event.Event) (further bool) {
	g := &sl.groups
	blockSize := sl.Source.Group.BlockSize
	first := slices.IndexFunc(events, func(ev event.Event) bool { return otherSize(&ev, blockSize) })
	if first < 0 {
		return false
	}
	several := false
	for i := range events {
		ev := &events[i]
		// The indexed group of a hybrid model may have been chosen by a partial store.
		if !otherSize(ev, blockSize) || g.indexes(ev.Group) && !sl.Heal.Recurrent {
			continue
		}
		if g.indexes(ev.Group) {
			sl.dropIndexedGroup(fmt.Sprintf("cache group %d has blocks of %d tokens", ev.Group, ev.BlockSize))
		}
		if len(g.otherSizes) < maxCacheGroups && !slices.Contains(g.otherSizes, ev.Group) {
			g.otherSizes = append(g.otherSizes, ev.Group)
		}
		further = true
		several = several || ev.BlockSize != events[first].BlockSize
	}
	indexed := g.has || slices.ContainsFunc(events, func(ev event.Event) bool {
		return fullStore(&ev) && ev.BlockSize == blockSize && !slices.Contains(g.otherSizes, ev.Group)
	})
	if indexed {
		g.unindexed = 0
	} else if several && g.unindexed == 0 {
		g.unindexed = events[first].BlockSize
		sl.Scratch.found.Untracked = true
	}
	return further && indexed
}
