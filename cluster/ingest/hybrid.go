package ingest

import (
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// fullTranslator is what *translate.Translator adds to translate.Interface. With another
// translator, ingest indexes the full-attention group alone and recognizes no reports.
type fullTranslator interface {
	Inheriting() bool
	Holds(indexer.Tier, []uint64) bool
	Hybrid() (hybrid, pathOnly bool)
	SetHybrid(pathOnly bool)
	AddGroup(translate.Group) bool
	Group(id uint16) (translate.Group, bool)
	StoreGroup(id uint16, tier indexer.Tier, engines []uint64, count translate.Counting) translate.Outcome
	RemoveGroup(id uint16, tier indexer.Tier, engines []uint64) translate.Outcome
}

var _ fullTranslator = (*translate.Translator)(nil)

// windowOf returns how many consecutive blocks the group of a store needs for a hit, or 0 if
// that cannot be expressed in registered blocks.
func windowOf(ev *engine.Event, blockSize uint32) uint32 {
	switch {
	case ev.Group > math.MaxUint16:
		return 0
	case ev.Recurrent:
		return 1
	case ev.SlidingWindow == 0 || ev.BlockSize != blockSize:
		return 0
	}
	return max(1, (ev.SlidingWindow-1+blockSize-1)/blockSize)
}

// findGroups learns the sliding-window and Mamba groups of a batch before it is applied,
// because their stores may precede those of the full-attention group.
func (sl *slot) findGroups(events []engine.Event) {
	t, ok := sl.tr.(fullTranslator)
	if !ok {
		return
	}
	full, other := sl.groups.has, false
	for i := range events {
		if ev := &events[i]; deviceStore(ev) {
			full = full || ev.SpecKind != engine.SpecOther
			other = other || ev.SpecKind == engine.SpecOther
		}
	}
	hybrid, pathOnly := t.Hybrid()
	if pathOnly && full {
		t.SetHybrid(false)
		pathOnly = false
	}
	for i := 0; other && i < len(events); i++ {
		ev := &events[i]
		if !deviceStore(ev) || ev.SpecKind != engine.SpecOther || ev.Group < 0 || sl.groups.has && ev.Group == sl.groups.chosen {
			continue
		}
		group := translate.Group{ID: uint16(ev.Group), Window: windowOf(ev, sl.src.spec.Group.BlockSize)}
		if group.Window > 0 && !hybrid {
			hybrid, pathOnly = true, !full
			t.SetHybrid(pathOnly)
		}
		if group.Window == 0 || !t.AddGroup(group) {
			sl.groups.warnOnce("cache group %d (block size %d, window %d) is ignored, so scores can be too high: only Mamba groups and sliding windows with the registered block size are tracked",
				ev.Group, ev.BlockSize, ev.SlidingWindow)
		}
	}
	if hybrid {
		sl.learn(catalog.Traits{Hybrid: true})
	}
}

func (g *groupFilter) warnOnce(format string, args ...any) {
	if g.warning == "" {
		g.warning = fmt.Sprintf(format, args...)
	}
}

// stateGroup reports whether an event belongs to a tracked sliding-window or Mamba group.
func (sl *slot) stateGroup(ev *engine.Event) bool {
	t, ok := sl.tr.(fullTranslator)
	if !ok || ev.Group < 0 || ev.Group > math.MaxUint16 {
		return false
	}
	_, ok = t.Group(uint16(ev.Group))
	return ok
}

// stateEvent translates a store or a removal of such a group.
func (sl *slot) stateEvent(ev *engine.Event, count translate.Counting) {
	t, id, hashes := sl.tr.(fullTranslator), uint16(ev.Group), ev.Hashes
	if ev.Kind == engine.Removed {
		sl.count(engine.Removed, t.RemoveGroup(id, ev.Tier, hashes))
		return
	}
	if ev.Tier == indexer.Device && count == translate.CountNever {
		group, _ := t.Group(id)
		hashes = hashes[max(0, len(hashes)-int(group.Window)):] // a report proves only the last window
	}
	out := t.StoreGroup(id, ev.Tier, hashes, count)
	if _, pathOnly := t.Hybrid(); pathOnly && ev.Tier == indexer.Device && len(ev.Hashes) > 0 {
		if len(ev.Tokens) > 0 && ev.BlockSize == sl.src.spec.Group.BlockSize {
			out = sl.tr.Store(sl.describe(ev, translate.CountNever))
		} else {
			sl.groups.warnOnce("the model has no full-attention layers and its events omit block positions, so scores are too low: start vLLM with --prefix-cache-retention-interval %d", ev.BlockSize)
		}
	}
	sl.count(engine.Stored, out)
}
