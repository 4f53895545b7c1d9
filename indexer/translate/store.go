package translate

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// place describes the parent of the next block of an event.
type place struct {
	kind placeKind
	id   uint32 // the parent block if it is mapped, otherwise 0
	ns   uint32 // the namespace; valid for atRoot or if id != 0
	hash uint64 // the parent's engine hash; valid for atOrphan
}

type placeKind uint8

const (
	atRoot    placeKind = iota
	atBlock             // below a mapped block
	atOrphan            // below a hash that is not mapped
	atTainted           // below a tainted hash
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
	if t.cfg.TrustDevice && !s.HasParent {
		t.keyed.add(s)
	}
	placed := why == "" && at.kind <= atBlock
	if placed && t.fastPathAllowed() && n <= indexer.MaxRunLength {
		// Fast path: nearly always, all hashes are new. Only a hash that is already mapped or occurs twice can
		// then contradict the map, and inserting the hashes detects both.
		if _, ok := t.storeExtent(at, s.Tier, s.Engines, s.Content, 0, true); ok {
			out.Stored = n
			t.enforceMaxBlocks(out)
			return
		}
	}
	t.storeValidated(s, at, why, out)
}

// storeValidated is the slow path of storeBlocks. at and why are the results of startPlace.
func (t *Translator) storeValidated(s *Store, at place, why string, out *Outcome) {
	ids := t.lookupAll(s.Engines)
	mayBeApplied := t.heir != nil && (why == "" || t.isLoose(s.Parent))
	if mayBeApplied && t.storeIsApplied(s, at, ids) {
		t.replayAppliedStore(s, at, ids, out)
		return
	}
	var dropped []looseBlock
	if len(t.loose) > 0 {
		if at.id != 0 && t.isLoose(s.Parent) {
			t.dropLoose(s.Parent, at.id)
			t.stats.LooseDropped++
			at, why = t.startPlace(s, 0)
		}
		if why == "" {
			dropped = t.dropLooseBlocks(s, ids)
		}
		t.flushRanges()
	}
	if why == "" {
		why = t.contradiction(s, at, ids)
	}
	if t.cfg.TrustDevice && (why != "" || t.mayRelocate(s, at, ids)) {
		dropped = append(dropped, t.yieldToDevice(s, ids)...)
		if why != "" && t.yieldParent(s) {
			at, _ = t.startPlace(s, 0)
		}
		if why != "" && (at.kind != atBlock || t.namespaces.agrees(at.ns, s.Lora, s.Salt)) {
			why = t.contradiction(s, at, ids)
		}
	}
	if why != "" {
		t.reject(s, why, out)
		return
	}
	t.apply(s, at, ids, dropped, out)
}

// reject taints the hashes of a store that contradicts the map (rule N2).
func (t *Translator) reject(s *Store, why string, out *Outcome) {
	for _, h := range s.Engines {
		t.taintHash(h)
	}
	out.Uncredited = len(s.Engines)
	out.Err = fmt.Errorf("store of %d blocks: %w: %s", len(s.Engines), ErrRejected, why)
	t.checkTaint(out)
}

// fastPathAllowed reports whether the translator has no replay, loose blocks, tainted hashes or orphans to
// consider.
func (t *Translator) fastPathAllowed() bool {
	inherited := t.heir != nil || len(t.loose) > 0
	return !inherited && len(t.taint) == 0 && t.pool.len() == 0
}

// lookupAll returns the block of each hash, or 0 if it is not mapped. The result is valid until the next call.
func (t *Translator) lookupAll(engines []uint64) (ids []uint32) {
	ids = sized(&t.scratch.ids, len(engines))
	clear(ids)
	probes := t.scratch.probes(len(engines))
	open := t.blocks.probe(engines, probes)
	for i := 0; open > 0; i++ {
		if p := &probes[i]; p.found&probeMatch != 0 || p.found&probeEnds == 0 {
			open--
			ids[i] = t.blocks.resolve(engines[i], p)
		}
	}
	return ids
}

// startPlace resolves the parent and the namespace of an event. parent is the parent's block, or 0. why is not
// empty if the event contradicts the parent's namespace.
func (t *Translator) startPlace(s *Store, parent uint32) (at place, why string) {
	if !s.HasParent {
		if s.Lora == "" && s.Salt == "" {
			return place{kind: atRoot}, ""
		}
		lora := s.Lora
		salt := s.Salt
		if lora == "" {
			lora = t.cfg.Lora
		}
		if salt == "" {
			salt = t.cfg.Salt
		}
		return place{kind: atRoot, ns: t.namespaces.intern(lora, salt)}, ""
	}
	at = place{kind: atOrphan, id: parent, hash: s.Parent}
	if parent != 0 {
		at.kind = atBlock
		at.ns = t.runOf(parent).ns
		if !t.namespaces.agrees(at.ns, s.Lora, s.Salt) {
			why = "namespace differs from the parent's"
		}
	}
	if t.tainted(s.Parent) {
		at.kind = atTainted
	}
	return at, why
}

// apply applies a store that has passed the check for contradictions. See restoreTiers for dropped.
func (t *Translator) apply(s *Store, at place, ids []uint32, dropped []looseBlock, out *Outcome) {
	t.scratch.fresh = t.scratch.fresh[:0]
	n := len(s.Engines)
	for i := 0; i < n; {
		h := s.Engines[i]
		switch {
		case at.kind == atTainted:
			t.taintHash(h)
			out.Uncredited++
			i++
		case t.tainted(h):
			out.Uncredited++
			at = place{kind: atTainted}
			i++
		case ids[i] != 0:
			id := ids[i]
			t.claim(id, h, s.Tier, out)
			at = place{kind: atBlock, id: id, ns: t.runOf(id).ns}
			i++
		default:
			j := i + 1
			for j < n && ids[j] == 0 && !t.tainted(s.Engines[j]) {
				j++
			}
			if at.kind == atOrphan {
				t.poolExtent(s, at.hash, i, j, out)
				at.hash = s.Engines[j-1]
			} else {
				at, _ = t.storeExtent(at, s.Tier, s.Engines[i:j], s.Content, i, false)
				t.adoptPooled(s, i, j, out)
			}
			i = j
		}
	}
	t.flushDrops()
	t.restoreTiers(dropped, out)
	t.attach(out)
	t.checkTaint(out)
	t.enforceMaxBlocks(out)
}

// claim adds a tier to a mapped block. If the tier already holds the block, it counts a duplicate.
func (t *Translator) claim(id uint32, h uint64, tier indexer.Tier, out *Outcome) {
	t.runs.touch(t.runOf(id))
	if t.blocks.tiers(id).Has(tier) {
		t.copies.add(h, tier)
		out.Trimmed++
		return
	}
	out.Claimed++
	t.addTier(id, tier)
	t.hybrid.touch(node{h, id})
}

func (t *Translator) addTier(id uint32, tier indexer.Tier) {
	t.blocks.setTier(id, tier)
	t.stats.Held[tier]++
	t.addRange(indexer.OpClaim, tier, t.blocks.run(id), t.runOf(id), t.blocks.pos(id), 1)
}

// storeExtent maps hashes below at, adds the stores to the frame, and returns the place after the last hash.
// It extends the predecessor's run if possible. first is the index of the first block in c.
//
// whole selects the fast path. The hashes must then be located and fit in one run. If one is already mapped or
// occurs twice, nothing changes and ok is false. Without whole, the caller must have checked that the hashes
// are new.
func (t *Translator) storeExtent(at place, tier indexer.Tier, engines []uint64, c blockhash.Content, first int, whole bool) (after place, ok bool) {
	seed := t.namespaces.seed(at.ns)
	for done := 0; done < len(engines); {
		tag := t.tagAt(at)
		need := 1
		if whole {
			need = len(engines)
		}
		run, start, parent := t.openRun(at, c, first+done, seed, need)
		m := min(len(engines)-done, indexer.MaxRunLength-start)
		rec := t.runs.at(run)
		column := engines[done : done+m]
		if !whole {
			t.blocks.reserve(m)
			t.blocks.reserveUnits(m/4 + 2)
			t.blocks.locate(column, t.scratch.probes(m))
		}
		last, ok := t.mapRun(at, run, rec, start, tier, column)
		if !ok {
			return at, false
		}
		if t.hybrid != nil {
			t.placeHybrid(at, m, &parent)
		}
		locals, copied := t.builder(uint32(rec.part)).Store(tier, rec.name(), uint32(start), parent, m)
		appendLocals(locals[:0], c, first+done, first+done+m, seed)
		copy(copied, column)
		if start == 0 {
			t.builder(uint32(rec.part)).Mark(indexer.Mark{Set: true, Tag: tag, Note: t.namespaces.note(at.ns)})
		}
		at = place{kind: atBlock, id: last, ns: at.ns}
		done += m
	}
	return at, true
}

// adoptPooled counts blocks [i, j) of an event, which have just been stored. It removes those that were
// orphans from the pool, and claims the other tiers that they had there.
func (t *Translator) adoptPooled(s *Store, i, j int, out *Outcome) {
	out.Stored += j - i
	if t.pool.len() == 0 {
		return
	}
	for _, h := range s.Engines[i:j] {
		if o, ok := t.pool.get(h); ok {
			t.pool.remove(h)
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

// claimMissingTiers claims the tiers in mask that do not hold the block yet.
func (t *Translator) claimMissingTiers(id uint32, h uint64, mask indexer.TierMask, out *Outcome) {
	for mask &^= t.blocks.tiers(id); mask != 0; mask &= mask - 1 {
		t.claim(id, h, lowest(mask), out)
	}
}

// placeholder adds the store's tier to those of its hashes that are mapped or orphans. It ignores the content.
func (t *Translator) placeholder(s *Store, out *Outcome) {
	for _, h := range s.Engines {
		switch id := t.blocks.find(h); {
		case t.tainted(h):
			out.Uncredited++
		case id != 0 && t.heir != nil && t.blockHasBatch(id):
			out.Settled++
		case id != 0:
			t.claim(id, h, s.Tier, out)
		case t.pool.addTier(h, s.Tier):
			out.Orphaned++
		default:
			out.Unknown++
		}
	}
}
