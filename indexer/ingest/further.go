package ingest

import (
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// A model can have full-attention groups of several block sizes, as with a drafter. The one with the registered
// size is indexed. Each further one is tracked like a window that covers the whole prefix. Groups of the indexed
// one's size need no tracking, because vLLM evicts the first group's block before theirs.
//
// vLLM also stores the end of a prompt inside a block. Such a partial store has one hash and the size at which
// vLLM hashes, which divides all others. It therefore does not show the size of its group.

func fullStore(ev *event.Event) bool {
	full, _ := ev.SpecKind.PrefixIndexable()
	return full && deviceStore(ev) && ev.Group >= 0
}

// otherSize reports whether a store proves that its full-attention group lacks the registered block size.
func otherSize(ev *event.Event, blockSize uint32) bool {
	if !fullStore(ev) {
		return false
	}
	return ev.BlockSize > blockSize || ev.BlockSize < blockSize && len(ev.Hashes) > 1
}

// findSizes notes the full-attention groups of other sizes, and reports whether the batch has one beside an
// indexed group.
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

// dropIndexedGroup clears the blocks of a group that should not have been chosen.
func (sl *Interpreter) dropIndexedGroup(why string) {
	sl.groups.has = false
	sl.N.Dropped += uint64(sl.Tr.Clear(indexer.AllTiers).Dropped)
	sl.noteLoss(why)
}

// inside reports whether an event is a partial store of a further full-attention group.
func inside(ev *event.Event, g translate.Group, blockSize uint32) bool {
	return fullStore(ev) && ev.BlockSize < blockSize*uint32(max(g.Span, 1))/uint32(max(g.Split, 1))
}

// resumesInside reports whether the engine uses partial blocks of a size. vLLM does if a Mamba group has larger
// blocks, and no window has.
func (g *groupFilter) resumesInside(size uint32) bool {
	return g.stateSize > size && g.windowSize <= size
}
