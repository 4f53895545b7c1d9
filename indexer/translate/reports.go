package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// vLLM can announce the blocks that a request reuses. Such a full report looks like a root store, but no removal of its
// own follows, so counting it as a further copy would keep the claim after the block is evicted. This file answers
// whether the engine provably lacked one of the blocks, which rules out a report. ingest/reports.go decides.

// losses returns a counter that grows whenever the translator discards a block that the engine may hold.
func (t *Translator) losses() uint64 {
	return t.stats.Uncredited + t.stats.OrphansLost + t.stats.Shed + t.stats.Rejected
}

// MayBeReport reports whether a root store may be a full report, which repeats blocks that the device tier
// already holds and has no matching removal. It returns false only if the engine provably lacked one of the
// blocks. If it returns true, the caller must use CountNever for the store. missed must be true if events of
// the stream were missed.
func (t *Translator) MayBeReport(engines []uint64, missed bool) bool {
	return t.mayBeReport(engines, missed || t.heir != nil)
}

// StoreMayBeReport is MayBeReport for a root store with its content. The content shows the store's partition, so a
// report can be ruled out even during the replay after a failover, unless that partition has already applied the batch.
func (t *Translator) StoreMayBeReport(root Store, missed bool) bool {
	if t.heir == nil || !root.namesPartition() {
		return t.MayBeReport(root.Engines, missed)
	}
	applied := t.rootIsApplied(root)
	// If the previous ingest node had not counted the store, its first hash would have a doubt.
	_, doubted := t.doubts.parts[root.Engines[0]]
	counted := !doubted && len(t.doubts.parts) < maxDoubts
	if applied && counted && t.recordsDoubts() {
		return true
	}
	return t.mayBeReport(root.Engines, missed || applied)
}

// rootIsApplied reports whether the previous ingest node has already applied a root store. The store must satisfy
// namesPartition.
func (t *Translator) rootIsApplied(root Store) bool {
	if t.heir == nil {
		return false
	}
	at, _ := t.startPlace(&root, 0)
	defer t.namespaces.release(t.namespaces.hold(at.ns))
	return t.storeIsApplied(&root, at, nil)
}

// namesPartition reports whether a store begins at the root and has content. Its first block then selects the
// partition.
func (s *Store) namesPartition() bool {
	return !s.HasParent && s.Content.Len() != 0 && len(s.Engines) > 0
}

// mayBeReport returns false if a block that a hit needs is provably absent from the device. Otherwise it marks the
// hashes as uncounted. missed is true if the slot may lack stores, so that absence proves nothing.
func (t *Translator) mayBeReport(engines []uint64, missed bool) bool {
	_, pathOnly := t.Hybrid()
	absent := func(h uint64) bool {
		if pathOnly {
			return !t.copies.uncounted.has(h) && !t.hybrid.heldIn(t.hybrid.node(h), indexer.Device)
		}
		return !t.copies.uncounted.has(h) && !t.tiersOf(h).Has(indexer.Device) && !t.orphans.has(h)
	}
	needed := engines
	if pathOnly { // a hit needs only the last window
		needed = engines[max(0, len(engines)-1):]
	}
	if !missed && t.losses() == t.lossesAtClear && slices.ContainsFunc(needed, absent) {
		return false
	}
	t.doubt(engines)
	return true
}

// Lacks reports whether the cache group id provably lacks one of the hashes in the device tier. If a hit needs all
// those hashes, a root store that lists them is a recomputation and not a report. The caller must have missed no events
// of the stream. Only mapped hashes are evidence, because the counts of other hashes may not survive a failover.
func (t *Translator) Lacks(id uint16, engines []uint64) bool {
	g := t.hybrid.group(id)
	if g < 0 || t.hybrid.pathOnly || t.losses() != t.lossesAtClear {
		return false
	}
	return slices.ContainsFunc(engines, func(h uint64) bool {
		n := t.hybrid.node(h)
		lacking := n.id != 0 && t.hybrid.count(n, columnOf(g, indexer.Device)) == 0
		return lacking && !t.stateHasBatch(h) && !t.copies.uncounted.has(h)
	})
}

// Complete reports whether a dump contains every device copy that the engine announced. That is never certain
// for a model without a full-attention group, whose dump lacks the blocks with no known position.
func (t *Translator) Complete() bool {
	_, pathOnly := t.Hybrid()
	return !pathOnly && t.copies.uncounted == nil && t.losses() == t.lossesAtClear
}

// Inheritable reports whether an heir would know every device copy that the engine announced, or have a doubt
// about its hash.
func (t *Translator) Inheritable() bool {
	if _, pathOnly := t.Hybrid(); pathOnly { // its dump is complete while every block has a position
		placed := len(t.hybrid.unplaced) == 0 && t.orphans.len() == 0
		return placed && t.copies.uncounted == nil && t.losses() == t.lossesAtClear
	}
	if t.Complete() {
		return true
	}
	recorded := !t.copies.unrecorded && t.doubts.queued == 0 && t.orphans.len() == 0
	return recorded && t.recordsDoubts() && t.losses() == t.lossesAtClear
}
