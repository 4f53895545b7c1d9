package ingest

import (
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
)

// The blocks of a reloaded adapter are discarded, although some may still be valid (adapters.go). The engine never
// announces those again. A later store below one of them is therefore an orphan, even on a stream without losses, and
// healing restores its ancestors.

// pendingDiscard has the blocks of an adapter that stay indexed until the healer has read their chains from the
// replicas.
type pendingDiscard struct {
	blocks  []uint64
	since   time.Time
	applied func() bool // reports that the replicas have the batch that showed the reload; nil during that batch
	asked   bool        // the healer has the request
	read    atomic.Bool
}

// Discard drops the blocks of an adapter. The caller must have begun a translator batch.
func (sl *Healing) Discard(blocks []uint64) {
	sl.discarded = sl.discarded || len(blocks) > 0
	sl.N.Dropped += uint64(sl.Tr.Discard(blocks).Dropped)
}

// discardLater is Discard for blocks that may well be valid. The hashes of an adapter's blocks cannot be computed from
// a prompt, so healing could not restore them once they are gone. AdvanceDiscards therefore first has the healer read
// their chains. blocks must include the blocks that already wait for this adapter.
func (sl *Healing) discardLater(lora string, blocks []uint64, now time.Time) {
	switch d := sl.pending[lora]; {
	case d != nil:
		d.blocks = blocks
	case len(blocks) == 0 || !sl.Loop.Healer.running.Load():
		sl.Discard(blocks)
	default:
		if sl.pending == nil {
			sl.pending = map[string]*pendingDiscard{}
		}
		sl.pending[lora] = &pendingDiscard{blocks: blocks, since: now}
		sl.Start(now)
	}
}

// discardPending drops the waiting blocks at once. It must follow a clear, because the engine may then store the same
// hashes again, and a later discard would drop those valid blocks.
func (sl *Healing) discardPending() {
	for _, d := range sl.pending {
		sl.Discard(d.blocks)
	}
	sl.pending = nil
}

// Discarding reports whether blocks that may be invalid are still indexed. A successor would not know to drop them.
func (sl *Healing) Discarding() bool { return len(sl.pending) > 0 }

// AdvanceDiscards takes each pendingDiscard through its steps: wait until the replicas are current, have the healer
// dump them, and drop the blocks. Each wait ends after SalvageTimeout. It reports whether it has dropped blocks.
//
// The caller must call it after each batch, at each tick, and soon after the healer's goroutine has called wake.
// barrier is sink.Writer.Reach for the slot.
func (sl *Healing) AdvanceDiscards(now time.Time, barrier func() func() bool, wake func()) (dropped bool) {
	if sl.Tr == nil || sl.Phase != SlotActive || sl.Inheriting() {
		return false
	}
	for lora, d := range sl.pending {
		if d.applied == nil {
			d.applied = barrier()
		}
		if !d.asked && (d.applied() || now.Sub(d.since) >= SalvageTimeout) {
			d.asked = true
			done := func() {
				d.read.Store(true)
				wake()
			}
			if !sl.Salvage(nil, done) {
				d.read.Store(true)
			}
		}
		if d.read.Load() {
			delete(sl.pending, lora)
			sl.BeginSynthetic()
			sl.Discard(d.blocks)
			sl.Flush()
			dropped = true
		}
	}
	return dropped
}

// mayConcernDiscarded reports whether healing must look at an event although the slot has missed nothing. A store under
// an adapter may continue discarded blocks, and a removal may remove blocks that a waiting proof covers.
func (sl *Healing) mayConcernDiscarded(ev *event.Event) bool {
	return sl.discarded && (ev.LoraName != "" || ev.Kind == event.Removed && len(sl.proofs) > 0)
}
