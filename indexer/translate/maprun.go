package translate

import (
	"sort"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// This file has the steps that the fast path (store.go) and the slow path (validate.go) of a store share, in their
// order: find the parent, choose a run, map the hashes to its positions, and write the frame.

// place says where the next block of a store belongs: at the root, or below a parent that is mapped, unknown or
// tainted.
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

// startPlace returns the place of a store's first block. parent is the ID of the parent's block, or 0 if the parent is
// not mapped. A root store selects its namespace, and any other store takes its parent's. why is not empty if the event
// names an adapter or salt that differs from the parent's.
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

// tagAt returns the path tag of the prefix that ends at a place, or 0 if that prefix is unknown.
func (t *Translator) tagAt(at place) uint16 {
	switch {
	case at.kind == atRoot:
		return t.namespaces.tag(at.ns)
	case at.id != 0:
		return t.blocks.tag(at.id)
	}
	return 0
}

// storeExtent maps consecutive hashes below the place at, adds their stores to the frame, and returns the place after
// the last hash. It extends the parent's run if possible. first is the index in c of the first hash's content.
//
// whole selects the fast path. The caller must then have called locate for the hashes, and they must fit in one run. If
// a hash is already mapped or occurs twice, nothing changes and ok is false. Without whole, the caller must have
// checked that the hashes are new.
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

// openRun returns the run for the blocks below the place at, and the position of the first block in that run. If the
// parent is the last position of its run, and need more blocks fit, the blocks extend that run (rule N3). Otherwise
// they begin a new run, and the result parent tells the owners where it branches off.
//
// A root's partition follows from the local hash of block first of c. Every other run is in its parent's partition.
func (t *Translator) openRun(at place, c blockhash.Content, first int, seed uint64, need int) (run uint32, start int, parent indexer.Parent) {
	if at.kind == atRoot {
		part := t.parts.index(t.cfg.Partition(firstLocal(c, first, seed)))
		return t.runs.open(&t.parts, part, t.namespaces.hold(at.ns)), 0, parent
	}
	word := t.blocks.unit(at.id >> 2)[0]
	prev := uint32(word & runMask)
	pos := unitPos(word) + int(at.id&3)
	rec := t.runs.at(prev)
	if n := rec.length(); pos == n-1 && n+need <= indexer.MaxRunLength {
		return prev, n, parent
	}
	parent = indexer.Parent{Kind: indexer.ParentName, Run: rec.name(), Pos: uint32(pos)}
	run = t.runs.open(&t.parts, uint32(rec.part), t.namespaces.hold(at.ns))
	child := t.runs.at(run)
	child.hasParent = true
	child.parent = t.blocks.key(at.id)
	return run, 0, parent
}

// mapRun writes hashes to the positions of a run from start on, enters them into the hash table, and returns the ID of
// the last block. The caller must have called locate for the hashes on the scratch probes. If a hash is already mapped
// or occurs twice, mapRun undoes everything, including the opening of the run, and returns false.
func (t *Translator) mapRun(at place, run uint32, rec *runRecord, start int, tier indexer.Tier, engines []uint64) (last uint32, ok bool) {
	m := &t.blocks
	blocks := t.scratch.probes(len(engines))
	tag := t.tagAt(at)
	u := at.id >> 2
	for i := 0; i < len(engines); {
		pos := start + i
		off := pos & 3
		if whole := (len(engines) - i) &^ 3; off == 0 && whole > 0 {
			tag = m.fillUnits(packUnit(run, pos, 0), tag, tier, engines[i:i+whole], blocks[i:])
			rec.extent += uint32(whole/4) * oneUnit
			i += whole
			continue
		}
		if off == 0 {
			u = m.allocUnit()
			m.unit(u)[0] = packUnit(run, pos, tag)
			rec.extent += oneUnit
		}
		unit := m.unit(u)
		n := min(4-off, len(engines)-i)
		for j, h := range engines[i : i+n] {
			unit[1+(off+j)&3] = h
			tag = mixTag(tag, h)
			blocks[i+j].id = u<<2 | uint32(off+j)
		}
		set := uint32(1<<n-1) << off
		if tier == indexer.Device {
			unit[0] |= uint64(set) << maskShift
		} else {
			m.lowerWord(u)[u%chunkUnits] |= uint16(set) << (4 * (tier - 1))
		}
		i += n
	}
	if !m.enterLocated(engines, blocks) {
		t.unmapRun(rec, run, start, blocks)
		return 0, false
	}
	// An orphan may be waiting for one of these blocks, so attach must check them.
	if t.orphans.len() > 0 {
		for i := range blocks {
			t.scratch.fresh = append(t.scratch.fresh, blocks[i].id)
		}
	}
	rec.extent += uint32(len(engines)) + uint32(start) - rec.extent&lengthMask
	t.runs.touch(rec)
	t.stats.Held[tier] += uint64(len(engines))
	return blocks[len(blocks)-1].id, true
}

// fillUnits is mapRun's loop for whole units. It copies keys, whose number is a multiple of four, into new units, and
// writes their block IDs to blocks. word has the run and position of the first key, and tag is the path tag before that
// key. The result is the path tag after the last key.
func (m *blockMap) fillUnits(word uint64, tag uint16, tier indexer.Tier, keys []uint64, blocks []probe) uint16 {
	if tier == indexer.Device {
		word |= maskBits
	}
	for len(keys) >= 4 {
		first, count := m.allocUnits(len(keys) / 4)
		units := m.chunks[first/chunkUnits][first%chunkUnits*unitWords:][:count*unitWords]
		for id := first << 2; len(units) >= unitWords; units = units[unitWords:] {
			four := (*[4]uint64)(keys)
			ids := (*[4]probe)(blocks)
			units[0] = word | uint64(tag)<<tagShift
			units[1], units[2], units[3], units[4] = four[0], four[1], four[2], four[3] // an array copy would call memmove
			ids[0].id = id
			ids[1].id = id + 1
			ids[2].id = id + 2
			ids[3].id = id + 3
			tag = mixTags(tag, four)
			word += 1 << baseShift
			id += 4
			keys, blocks = keys[4:], blocks[4:]
		}
		for u := first; tier != indexer.Device && u < first+count; u++ {
			m.lowerWord(u)[u%chunkUnits] |= wholeUnit << (4 * (tier - 1))
		}
	}
	return tag
}

// unmapRun undoes the changes that mapRun made to the units and the run.
func (t *Translator) unmapRun(rec *runRecord, run uint32, start int, blocks []probe) {
	m := &t.blocks
	if off := start & 3; off != 0 {
		// The store began within the run's last unit. Clear the positions that it added there.
		u := blocks[0].id >> 2
		m.unit(u)[0] &^= uint64(0xf<<off&0xf) << maskShift
		if m.lower != nil {
			m.lowerWord(u)[u%chunkUnits] &= uint16(1<<off-1) * 0x111
		}
	}
	for i := range blocks {
		if id := blocks[i].id; id&3 == 0 {
			m.freeUnit(id >> 2)
			rec.extent -= oneUnit
		}
	}
	if rec.extent == 0 {
		t.namespaces.release(rec.ns)
		t.runs.cancel(&t.parts, run)
	}
}

// claim handles the store of a block that is mapped already. If the tier is new for the block, the owners get a claim
// instead of the content (rule N1). Otherwise the store is a duplicate, which only changes the count of copies.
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

// addTier marks a mapped block as held in a further tier, and queues the claim for the frame.
func (t *Translator) addTier(id uint32, tier indexer.Tier) {
	t.blocks.setTier(id, tier)
	t.stats.Held[tier]++
	t.addRange(indexer.OpClaim, tier, t.blocks.run(id), t.runOf(id), t.blocks.pos(id), 1)
}

// claimMissingTiers claims the tiers in mask that do not hold the block yet.
func (t *Translator) claimMissingTiers(id uint32, h uint64, mask indexer.TierMask, out *Outcome) {
	for mask &^= t.blocks.tiers(id); mask != 0; mask &= mask - 1 {
		t.claim(id, h, lowest(mask), out)
	}
}

// appendLocals appends the local hashes of blocks [i, j).
func appendLocals(dst []uint64, c blockhash.Content, i, j int, seed uint64) []uint64 {
	if c.Locals != nil {
		return append(dst, c.Locals[i:j]...)
	}
	return subContent(c, i, j).AppendLocals(dst, seed)
}

// firstLocal returns the local hash of block i. For the first block of a prompt, that hash selects the partition.
func firstLocal(c blockhash.Content, i int, seed uint64) uint64 {
	var one [1]uint64
	return appendLocals(one[:0], c, i, i+1, seed)[0]
}

// subContent returns the content of blocks [i, j).
func subContent(c blockhash.Content, i, j int) blockhash.Content {
	if c.Locals != nil {
		c.Locals = c.Locals[i:j]
		return c
	}
	c.Tokens = c.Tokens[i*c.BlockSize : (j-1)*c.BlockSize+c.Window]
	if c.Multimodal != nil {
		from := sort.Search(len(c.Multimodal), func(k int) bool { return c.Multimodal[k].Block >= i })
		of := c.Multimodal[from:]
		of = of[:sort.Search(len(of), func(k int) bool { return of[k].Block >= j })]
		c.Multimodal = make([]blockhash.Item, 0, len(of)) // not nil
		for _, it := range of {
			c.Multimodal = append(c.Multimodal, blockhash.Item{Block: it.Block - i, Hash: it.Hash})
		}
	}
	return c
}
