package translate

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// This file follows an orphan from its store to its end: it waits in the orphanTable until its parent is mapped, the
// engine stores it again below a mapped parent, the engine removes it, or a limit evicts it.

// keepOrphans makes orphans of blocks [i, j) of a store, whose parent is not mapped. None of the blocks may be mapped.
// A block that is an orphan already gains the store's tier, or counts as a duplicate.
func (t *Translator) keepOrphans(s *Store, parent uint64, i, j int, out *Outcome) {
	refs := 0
	for _, h := range s.Engines[i:j] {
		if !t.orphans.has(h) {
			refs++
		}
	}
	var group *orphanGroup
	if refs > 0 {
		group = t.orphans.newGroup(s, i, j, refs)
	}
	for k, h := range s.Engines[i:j] {
		if o, ok := t.orphans.get(h); !ok {
			t.orphans.insert(h, parent, group, uint32(k), s.Tier, t.seq)
			out.Orphaned++
		} else if o.tiers.Has(s.Tier) {
			t.copies.add(h, s.Tier)
			out.Trimmed++
		} else {
			t.orphans.addTier(h, s.Tier)
			out.Orphaned++
		}
		parent = h
	}
	out.OrphansLost += t.shrinkOrphans()
}

// shrinkOrphans evicts the oldest orphans above the limits, and returns their number. The engine still holds those
// blocks, so they count as lacking.
func (t *Translator) shrinkOrphans() (lost int) {
	before := t.orphans.held
	lost = t.orphans.shrink(&t.copies)
	for tier, n := range before {
		t.lacking[tier] += uint64(n - t.orphans.held[tier])
	}
	return lost
}

// attach maps the orphans whose parents have just been mapped, and then the descendants of those orphans. Scratch.fresh
// lists the newly mapped blocks.
func (t *Translator) attach(out *Outcome) {
	sc := t.scratch
	for len(sc.fresh) > 0 && t.orphans.len() > 0 {
		id := sc.fresh[len(sc.fresh)-1]
		sc.fresh = sc.fresh[:len(sc.fresh)-1]
		parent := t.blocks.key(id)
		for c, ok := t.orphans.firstChild(parent); ok; c, ok = t.orphans.firstChild(parent) {
			t.attachChain(id, c, out)
		}
	}
	t.flushRanges()
}

// attachChain maps orphan h below block id. The same store includes h's first child, that child's first child, and so
// on, while their lowest tier and namespace match. attach finds the other descendants through Scratch.fresh. An orphan
// that names another namespace than its parent's is tainted, or only dropped if Config.TrustDevice is set and the
// device does not hold it.
func (t *Translator) attachChain(id uint32, h uint64, out *Outcome) {
	ns := t.runOf(id).ns
	o, _ := t.orphans.get(h)
	if g := o.group; !t.namespaces.agrees(ns, g.lora, g.salt) {
		if t.cfg.TrustDevice && !o.tiers.Has(indexer.Device) {
			t.orphans.remove(h)
			t.copies.forget(h)
		} else {
			t.taintHash(h)
		}
		out.Uncredited++
		return
	}
	tier := lowest(o.tiers)
	sc := t.scratch
	sc.engines = sc.engines[:0]
	sc.locals = sc.locals[:0]
	sc.masks = sc.masks[:0]
	seed := t.namespaces.seed(ns)
	for ok := true; ok; {
		o, _ = t.orphans.get(h)
		g := o.group
		if lowest(o.tiers) != tier || !t.namespaces.agrees(ns, g.lora, g.salt) {
			break
		}
		sc.engines = append(sc.engines, h)
		sc.locals = appendLocals(sc.locals, g.content, int(o.index), int(o.index)+1, seed)
		sc.masks = append(sc.masks, o.tiers)
		t.orphans.remove(h)
		h, ok = t.orphans.firstChild(h)
	}
	t.storeExtent(place{kind: atBlock, id: id, ns: ns}, tier, sc.engines, blockhash.Content{Locals: sc.locals}, 0, false)
	out.Attached += len(sc.engines)
	for i, e := range sc.engines {
		t.copies.mapped(e)
		if m := sc.masks[i] &^ tier.Mask(); m != 0 {
			t.claimMissingTiers(t.blocks.find(e), e, m, out)
		}
	}
}

// adoptOrphans counts blocks [i, j) of a store, which have just been mapped. Some may have been orphans, which this
// store has now announced with a mapped parent. Those leave the orphanTable, and keep the tiers that they had there.
func (t *Translator) adoptOrphans(s *Store, i, j int, out *Outcome) {
	out.Stored += j - i
	if t.orphans.len() == 0 {
		return
	}
	for _, h := range s.Engines[i:j] {
		if o, ok := t.orphans.get(h); ok {
			t.orphans.remove(h)
			out.Stored--
			out.Attached++
			t.copies.mapped(h)
			t.claimMissingTiers(t.blocks.find(h), h, o.tiers, out)
			if o.tiers.Has(s.Tier) {
				t.copies.add(h, s.Tier)
			}
		}
	}
}

// removeUnmapped applies the removal of a hash that is not mapped, but may be an orphan.
func (t *Translator) removeUnmapped(h uint64, tier indexer.Tier, out *Outcome) {
	switch {
	case !t.orphans.holds(h, tier):
		out.Unknown++
	case t.copies.take(h, tier):
		out.Trimmed++
	default:
		t.orphans.dropTier(h, tier)
		out.Forgotten++
	}
}
