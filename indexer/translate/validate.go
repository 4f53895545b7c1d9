package translate

// This file is the slow path of a store. It handles stores that repeat mapped hashes, lack their parent, come from a
// lower tier, or arrive during the replay after a failover. Each is checked whole (contradiction.go) before apply
// changes anything.

// storeValidated checks a store against the map, and then applies or rejects it. at and why are the results of
// startPlace.
func (t *Translator) storeValidated(s *Store, at place, why string, out *Outcome) {
	ids := t.lookupAll(s.Engines)
	// After a failover, the store's partition may have this batch already.
	mayBeApplied := t.heir != nil && (why == "" || t.isLoose(s.Parent))
	if mayBeApplied && t.storeIsApplied(s, at, ids) {
		t.replayAppliedStore(s, at, ids, out)
		return
	}
	var dropped []looseBlock
	// A loose block cannot be checked, so it is dropped and treated as new; see loose.go.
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
	// A lower tier may have put the hashes in the wrong place. The device then overrules it; see connector.go.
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

// storeLower translates a lower-tier store under Config.TrustDevice. Such a store may lack the salt or adapter that its
// hashes cover (connector.go), so it never moves or taints a hash. Mapped hashes keep their position, and a root store
// takes its namespace from the first of them. If the event still contradicts the map, it is treated as a placeholder,
// which only adds the tier to the known hashes.
func (t *Translator) storeLower(s *Store, at place, out *Outcome) {
	ids := t.lookupAll(s.Engines)
	known := false
	loose := s.HasParent && t.isLoose(s.Parent)
	for i, id := range ids {
		if id == 0 {
			continue
		}
		if !known && at.kind == atRoot {
			at.ns = t.runOf(id).ns
		}
		known = true
		loose = loose || t.isLoose(s.Engines[i])
	}
	newRoot := at.kind == atRoot && !known
	switch {
	case newRoot && s.Keyless && t.keyed.ambiguous(s):
		out.Uncredited = len(ids)
	case t.heir != nil && t.storeIsApplied(s, at, ids):
		t.replayAppliedStore(s, at, ids, out)
	case loose:
		t.placeholder(s, out)
		t.stats.LooseDropped += uint64(out.Unknown)
	case at.kind == atTainted || t.contradiction(s, at, ids) != "":
		t.placeholder(s, out)
	default:
		t.apply(s, at, ids, nil, out)
	}
}

// apply applies a store that has passed the check for contradictions. It walks the event's blocks in order: a mapped
// block gains the tier, and consecutive new blocks are mapped, or become orphans if their parent is unknown. All blocks
// below a tainted hash are tainted too. ids has the block of each hash, or 0. dropped has the blocks that the caller
// has unmapped so that this store can place them; see restoreTiers.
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
				t.keepOrphans(s, at.hash, i, j, out)
				at.hash = s.Engines[j-1]
			} else {
				at, _ = t.storeExtent(at, s.Tier, s.Engines[i:j], s.Content, i, false)
				t.adoptOrphans(s, i, j, out)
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

// placeholder translates a store without usable content, such as an offload that names only hashes. It adds the store's
// tier to the hashes that are mapped or orphans. Other hashes cannot be placed, and are counted as unknown.
func (t *Translator) placeholder(s *Store, out *Outcome) {
	for _, h := range s.Engines {
		switch id := t.blocks.find(h); {
		case t.tainted(h):
			out.Uncredited++
		case id != 0 && t.heir != nil && t.blockHasBatch(id):
			out.Settled++
		case id != 0:
			t.claim(id, h, s.Tier, out)
		case t.orphans.addTier(h, s.Tier):
			out.Orphaned++
		default:
			out.Unknown++
		}
	}
}

// replayAppliedStore handles a store that its partition has already applied. It writes nothing to the frame, but
// recovers the orphans, which no dump contains.
//
// A block of the store that the dump lacks was either removed later or is still an orphan, so it becomes an orphan
// here. If it was removed, the replay of that removal takes it out again. Otherwise it attaches when its parent is
// mapped, which only a batch that is new to the partition can do. A store at the root has no orphans.
func (t *Translator) replayAppliedStore(s *Store, at place, ids []uint32, out *Outcome) {
	out.Settled = len(ids)
	if at.kind == atRoot || at.kind == atTainted {
		return
	}
	parent := s.Parent
	for i := 0; i < len(ids); {
		j := i
		for j < len(ids) && ids[j] == 0 {
			j++
		}
		if j > i {
			t.keepOrphans(s, parent, i, j, out)
		} else {
			j++
		}
		parent = s.Engines[j-1]
		i = j
	}
	out.Settled -= out.Orphaned
}
