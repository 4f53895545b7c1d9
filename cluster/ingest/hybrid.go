package ingest

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/ancestry"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// fullTranslator has the methods of *translate.Translator that translate.Interface lacks. With a translator
// that does not implement it, ingest indexes only the full-attention group and recognizes no full reports.
type fullTranslator interface {
	MayBeReport(engines []uint64, missed bool) bool
	Complete() bool
	Hybrid() (hybrid, pathOnly bool)
	SetHybrid(pathOnly bool)
	AddGroup(translate.Group) bool
	Group(id uint16) (translate.Group, bool)
	StoreGroup(id uint16, tier indexer.Tier, engines []uint64, count translate.Counting) translate.Outcome
	PlacePieces(id uint16, parent uint64, engines []uint64)
	RemoveGroup(id uint16, tier indexer.Tier, engines []uint64) translate.Outcome
}

var _ fullTranslator = (*translate.Translator)(nil)

// maxSizeRatio limits the ratio of the block sizes of two cache groups. DeepSeek V4 has 64.
const maxSizeRatio = 1 << 10

// groupOfStore describes the store's cache group in terms of registered blocks. The window is 0 if that is
// impossible. Only a full-attention group gives positions to blocks of another size. vLLM publishes no window
// for chunked local attention, so such a group requires the whole prefix, which suffices for any chunk size.
func groupOfStore(ev *engine.Event, blockSize uint32, full bool) translate.Group {
	g := translate.Group{ID: uint16(ev.Group), Window: translate.WholePrefix}
	small, large := min(ev.BlockSize, blockSize), max(ev.BlockSize, blockSize)
	switch {
	case ev.Group > math.MaxUint16:
		return translate.Group{}
	case ev.Recurrent:
		return translate.Group{ID: g.ID, Window: 1}
	case small == large:
	case !full || small == 0 || large%small != 0 || large/small > maxSizeRatio:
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

// untrack marks the slot's scores as possibly too high. It keeps the first reason.
func (sl *slot) untrack(ev *engine.Event, remedy string) {
	if sl.groups.untracked == "" {
		sl.groups.untracked = fmt.Sprintf("cache group %d (block size %d, window %d) is not tracked, so scores can be too high and responses are partial; %s",
			ev.Group, ev.BlockSize, ev.SlidingWindow, remedy)
		sl.src.loop.tl.Post(func() { sl.tickStanding(sl.src.loop.tl.Now()) })
	}
}

// findGroups learns the sliding-window and Mamba groups of a batch before it is applied,
// because their stores may precede those of the full-attention group.
func (sl *slot) findGroups(events []engine.Event) {
	t, ok := sl.tr.(fullTranslator)
	if !ok {
		return
	}
	full, other := false, false
	for i := range events {
		if ev := &events[i]; deviceStore(ev) {
			full = full || ev.SpecKind != engine.SpecOther
			other = other || ev.SpecKind == engine.SpecOther
		}
	}
	sl.groups.named = sl.groups.named || full && other
	full = full || sl.groups.has
	hybrid, pathOnly := t.Hybrid()
	if pathOnly && full {
		sl.setHybrid(t, false)
		pathOnly = false
	}
	for i := 0; other && i < len(events); i++ {
		ev := &events[i]
		if !deviceStore(ev) || ev.SpecKind != engine.SpecOther || ev.Group < 0 || sl.groups.has && ev.Group == sl.groups.chosen {
			continue
		}
		group := groupOfStore(ev, sl.src.spec.Group.BlockSize, full)
		if group.Window > 0 && !hybrid {
			hybrid, pathOnly = true, !full
			sl.setHybrid(t, pathOnly)
		}
		if group.Window == 0 || !t.AddGroup(group) {
			sl.untrack(ev, "register the block size of the full-attention layers, which must be a multiple or a divisor of this one")
		}
		sl.groups.split = sl.groups.split || group.Split > 0
		sl.groups.recurrent = sl.groups.recurrent || ev.Recurrent
	}
	if sl.groups.hybrid = hybrid; hybrid {
		sl.reportTraits(catalog.Traits{Hybrid: true})
	}
}

// setHybrid changes the translator's mode, which drops the blocks that were indexed in the previous one.
func (sl *slot) setHybrid(t fullTranslator, pathOnly bool) {
	before := sl.tr.Stats().Dropped
	t.SetHybrid(pathOnly)
	sl.badSize, sl.groups.untracked = 0, "" // both were set without knowing the model's groups
	if dropped := sl.tr.Stats().Dropped - before; dropped > 0 {
		sl.n.Dropped += dropped
		sl.missed, sl.heal.exact, sl.heal.cleared = true, false, false // the engine still holds them
		sl.noteGroupClear("the engine revealed another kind of cache group")
	}
}

// windowOnly reports whether the model has no full-attention group.
func (sl *slot) windowOnly() bool {
	t, ok := sl.tr.(fullTranslator)
	if ok {
		_, ok = t.Hybrid()
	}
	return ok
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

// stateEvent translates a store or removal of a tracked sliding-window or Mamba group.
func (sl *slot) stateEvent(ev *engine.Event, count translate.Counting) {
	t, id, hashes := sl.tr.(fullTranslator), uint16(ev.Group), ev.Hashes
	if ev.Kind == engine.Removed {
		sl.count(engine.Removed, t.RemoveGroup(id, ev.Tier, hashes))
		return
	}
	if ev.Tier == indexer.Device && count == translate.CountNever {
		if group, _ := t.Group(id); group.Window == translate.WholePrefix {
			hashes, sl.groups.chunked = nil, true // a report does not show where the last attention chunk begins
		} else {
			hashes = hashes[max(0, len(hashes)-int(group.Window)):] // a report proves only the last window
		}
	}
	out := t.StoreGroup(id, ev.Tier, hashes, count)
	if sl.windowOnly() && ev.Tier == indexer.Device {
		sl.hashAlong(ev)
		if hashesEveryBlock(ev) && ev.BlockSize == sl.src.spec.Group.BlockSize {
			out = sl.tr.Store(sl.describe(ev, translate.CountNever))
		}
		sl.placeWindow(ev)
	}
	sl.count(engine.Stored, out)
}

// placePieces places the blocks of groups with a smaller block size, once the batch's events are applied.
func (sl *slot) placePieces(events []engine.Event) {
	for i := range events {
		if ev := &events[i]; deviceStore(ev) && ev.BlockSize < sl.src.spec.Group.BlockSize && sl.stateGroup(ev) {
			sl.tr.(fullTranslator).PlacePieces(uint16(ev.Group), ev.Parent, ev.Hashes)
		}
	}
}

// hashAlong computes the hashes that a model with only Mamba layers omits. It announces every token, but only the
// hashes of the states that it keeps. No query contains an answer before the next turn is scored.
func (sl *slot) hashAlong(ev *engine.Event) {
	p := sl.hashProfile()
	if !p.Continued || int(ev.BlockSize) != p.BlockSize || ev.LoraName != "" || ev.LoraID != 0 || sl.reg.Lora != "" {
		return
	}
	chains := &sl.src.loop.m.healer.chains
	if ev.HasParent {
		chains.LearnContinuation(p, ev.Parent, ev.Tokens)
	} else {
		chains.LearnPrompt(p, cmp.Or(sl.heal.scheme, ancestry.VLLMSchemes), ev.Tokens, "", cmp.Or(ev.Salt, p.Salt))
	}
}

// placeWindow uses healing to find the chain that leads to the blocks of a window-only model. A store that is
// longer than the window lists only the hashes that vLLM retains, without their positions.
func (sl *slot) placeWindow(ev *engine.Event) {
	// A query that omits the prompt's last token may not contain the last block.
	for _, h := range slices.Backward(ev.Hashes[max(0, len(ev.Hashes)-2):]) {
		if sl.tr.Lookup(h) == translate.HashHeld {
			return
		}
		if p := sl.newProof(h, ev); !sl.restore(p, sl.lastBatch) {
			sl.heal.keep(p)
		}
		sl.startHealing(sl.lastBatch)
	}
}
