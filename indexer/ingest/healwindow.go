package ingest

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// HashAlong computes the hashes that a model with only Mamba layers omits. It announces every token, but only the
// hashes of the states that it keeps. No query contains an answer before the next turn is scored.
func (sl *Healing) HashAlong(ev *event.Event) {
	p := sl.hashProfile()
	hasAdapter := ev.LoraName != "" || ev.LoraID != 0 || sl.Reg.Lora != ""
	if !p.Continued || int(ev.BlockSize) != p.BlockSize || hasAdapter {
		return
	}
	chains := &sl.Loop.Healer.chains
	if ev.HasParent {
		chains.LearnContinuation(p, ev.Parent, ev.Tokens)
	} else {
		chains.LearnPrompt(p, cmp.Or(sl.scheme, ancestry.VLLMSchemes), ev.Tokens, "", cmp.Or(ev.Salt, p.Salt))
	}
}

// PlaceWindow uses healing to find the chain that leads to the blocks of a window-only model. A store that is
// longer than the window lists only the hashes that vLLM retains, without their positions.
func (sl *Healing) PlaceWindow(ev *event.Event, now time.Time) {
	// A query that omits the prompt's last token may not contain the last block.
	for _, h := range slices.Backward(ev.Hashes[max(0, len(ev.Hashes)-2):]) {
		if sl.Tr.Lookup(h) == translate.HashHeld {
			return
		}
		if p := sl.newProof(h, ev); !sl.restore(p, now) {
			sl.keep(p)
		}
		sl.Start(now)
	}
}

// Unplaced reports whether the blocks of a window-only model wait for the first query that reproduces its hashes.
func (sl *Healing) Unplaced() bool { return sl.WindowOnly() && len(sl.proofs) > 0 && sl.scheme == 0 }
