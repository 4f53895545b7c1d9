package translate

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// Store translates one store event.
func (t *Translator) Store(s Store) Outcome {
	t.mustBeOpen()
	var out Outcome
	n := len(s.Engines)
	t.copies.on = s.Count == CountAlways || s.Count == CountDefault && t.cfg.CountCopies
	switch {
	case t.refused:
		out.Uncredited = n
		out.Err = fmt.Errorf("store of %d blocks: %w", n, ErrRefused)
	case s.Tier >= indexer.NumTiers:
		out.Err = fmt.Errorf("store of %d blocks: %w: tier %d", n, ErrRejected, s.Tier)
	case n == 0:
	case t.isCheckpoint(s.Tier):
		out.Uncredited = n
	case s.Placeholder:
		t.placeholder(&s, &out)
	case s.Content.Len() != n:
		out.Err = fmt.Errorf("store of %d blocks: %w: content of %d blocks", n, ErrRejected, s.Content.Len())
	default:
		t.storeBlocks(&s, &out)
	}
	t.copies.on = false
	t.count(&out)
	return out
}

// storeBlocks translates a store with content. It tries the fast path first, and otherwise validates the whole
// event.
func (t *Translator) storeBlocks(s *Store, out *Outcome) {
	n := len(s.Engines)
	t.blocks.reserve(n)
	t.blocks.reserveUnits(n/4 + 2)
	t.blocks.approach(s.HasParent, s.Parent, n)
	t.blocks.locate(s.Engines, t.scratch.probes(n)) // for storeExtent
	parent := uint32(0)
	if s.HasParent {
		parent = t.blocks.find(s.Parent)
	}
	at, why := t.startPlace(s, parent)
	if at.kind == atRoot && at.ns != 0 {
		t.namespaces.hold(at.ns)
		defer t.namespaces.release(at.ns)
	}
	if t.cfg.TrustDevice && s.Tier != indexer.Device {
		t.storeLower(s, at, out)
		return
	}
	keyedRoot := !s.HasParent && (s.Salt != "" || s.Lora != "")
	if t.cfg.TrustDevice && keyedRoot {
		t.keyed.add(s)
	}
	placed := why == "" && at.kind <= atBlock
	if placed && t.fastPathAllowed() && n <= indexer.MaxRunLength {
		// Fast path: nearly always, all hashes are new. Only a hash that is already mapped or occurs twice can
		// then contradict the map, and inserting the hashes detects both.
		_, allNew := t.storeExtent(at, s.Tier, s.Engines, s.Content, 0, true)
		if allNew {
			out.Stored = n
			t.enforceMaxBlocks(out)
			return
		}
	}
	t.storeValidated(s, at, why, out)
}

// fastPathAllowed reports whether the translator has no replay, loose blocks, tainted hashes or orphans to
// consider.
func (t *Translator) fastPathAllowed() bool {
	inherited := t.heir != nil || len(t.loose) > 0
	return !inherited && len(t.taint) == 0 && t.orphans.len() == 0
}
