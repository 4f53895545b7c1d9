package translate

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// openRun returns the run for the blocks after at, and the position of the first. It extends the predecessor's
// run if the predecessor is its last position and need more blocks fit (rule N3). Otherwise it opens a new run
// below parent.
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

// mapRun maps hashes to the positions of a run from start on, and returns the last block. The caller must have
// called locate for the hashes on the scratch probes. If a hash is already mapped or occurs twice, mapRun
// undoes everything, including the opening of the run, and returns false.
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
	if t.pool.len() > 0 {
		for i := range blocks {
			t.scratch.fresh = append(t.scratch.fresh, blocks[i].id)
		}
	}
	rec.extent += uint32(len(engines)) + uint32(start) - rec.extent&lengthMask
	t.runs.touch(rec)
	t.stats.Held[tier] += uint64(len(engines))
	return blocks[len(blocks)-1].id, true
}

// fillUnits puts keys, whose number is a multiple of four, into new units, and sets the IDs of their blocks. word has
// the run and position of the first key, and tag is the path tag before it. It returns the tag after the last.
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
