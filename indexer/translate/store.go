package translate

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// Store translates one store event. It must be called within a batch. The blocks that are new to the slot are mapped
// and added to the frame of their partition. A block that is mapped already only gains the event's tier, or counts as a
// duplicate.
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

// storeBlocks translates a store that has the content of its blocks. The plain case is a store of new hashes, at the
// root or below a mapped parent: startPlace finds the parent, and storeExtent maps the hashes and writes the frame
// (both in maprun.go). Every other case goes to validate.go, which checks the whole event before it changes anything.
func (t *Translator) storeBlocks(s *Store, out *Outcome) {
	n := len(s.Engines)
	// Make space first, because growing the table would move the buckets that locate computes for storeExtent. approach
	// and locate also prefetch those buckets, so that the cache misses overlap with the search for the parent.
	t.blocks.reserve(n)
	t.blocks.reserveUnits(n/4 + 2)
	t.blocks.approach(s.HasParent, s.Parent, n)
	t.blocks.locate(s.Engines, t.scratch.probes(n))
	parent := uint32(0)
	if s.HasParent {
		parent = t.blocks.find(s.Parent)
	}
	at, why := t.startPlace(s, parent)
	// startPlace may have added the namespace. Releasing this reference frees it again unless a run now uses it.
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

// fastPathAllowed reports whether a store of new hashes can be mapped without validating it first. That is not so
// during the replay after a failover, or while the slot has loose blocks, tainted hashes or orphans, because the
// event's hashes would have to be looked up among those too.
func (t *Translator) fastPathAllowed() bool {
	inherited := t.heir != nil || len(t.loose) > 0
	return !inherited && len(t.taint) == 0 && t.orphans.len() == 0
}
