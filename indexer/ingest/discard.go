package ingest

import (
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
)

// The blocks of a reloaded adapter are discarded, although they may still be valid (package ingest). The engine never
// announces them again, so a store below one is an orphan on a stream without losses, and is healed.

// pendingDiscard has the blocks of an adapter that wait until the healer has read their chains.
type pendingDiscard struct {
	blocks []uint64
	read   atomic.Bool
}

// Discard drops the blocks of an adapter. The caller must have begun a translator batch.
func (sl *Healing) Discard(blocks []uint64) {
	sl.discarded = sl.discarded || len(blocks) > 0
	sl.N.Dropped += uint64(sl.Tr.Discard(blocks).Dropped)
}

// DiscardUnproved is Discard for blocks that may well be valid. It first salvages their chains, because the hashes of
// an adapter cannot be computed. The blocks count for at most SalvageTimeout and a tick more.
func (sl *Healing) DiscardUnproved(lora string, blocks []uint64, now time.Time) {
	d := &pendingDiscard{blocks: blocks}
	if len(blocks) == 0 || !sl.Salvage(nil, func() { d.read.Store(true) }) {
		sl.Discard(blocks)
		return
	}
	if sl.pending == nil {
		sl.pending = map[string]*pendingDiscard{}
	}
	sl.pending[lora] = d // it includes the blocks of an earlier one
	sl.Start(now)
}

func (sl *Healing) tickDiscards() {
	for lora, d := range sl.pending {
		writes := sl.Tr != nil && sl.Phase == SlotActive && !sl.Inheriting()
		if writes && d.read.Load() {
			sl.BeginSynthetic()
			delete(sl.pending, lora)
			sl.Discard(d.blocks)
			sl.Flush()
			sl.restored = true
		}
	}
}

// mayConcernDiscarded reports whether an event may continue discarded blocks, or remove some that a proof covers.
func (sl *Healing) mayConcernDiscarded(ev *event.Event) bool {
	return sl.discarded && (ev.LoraName != "" || ev.Kind == event.Removed && len(sl.proofs) > 0)
}
