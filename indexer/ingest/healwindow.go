package ingest

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest/ancestry"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// A model without full attention announces only the blocks that its windows or Mamba states retain, often without the
// blocks before them. The index needs the whole chain from the root, so healing supplies it from the tokens of queries.

// HashAlong computes the hashes that a model with only Mamba layers omits, and adds them to the directory. Such an
// engine announces every token, but only the hashes of the states that it keeps. Queries cannot supply the hashes of
// generated tokens in time, because the first query that contains an answer is the one that needs its score.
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

// PlaceWindow finds the chain that leads to the last blocks of a store, or saves a proof until the directory has that
// chain. A store that is longer than the window lists only the hashes that vLLM retains, without their positions.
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

// Unplaced reports whether the model has no full attention, and its blocks cannot be indexed yet because no query has
// reproduced the engine's hashes.
func (sl *Healing) Unplaced() bool { return sl.WindowOnly() && len(sl.proofs) > 0 && sl.scheme == 0 }
