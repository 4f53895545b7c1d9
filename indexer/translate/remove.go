package translate

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// A plain removal is one from the device tier of a slot that has no lower tiers, duplicates or cache groups. It runs
// through Remove, remove and dropTaken, which queue ranges of positions for the frame (ranges.go). The functions after
// dropWholeUnits are the branches for the other cases.

// removeBatch limits the hashes that are probed at once, so that their buckets stay in the CPU cache until used.
const removeBatch = 512

// Remove translates one removal event. Each hash loses one copy in the tier, and its claim ends with the last
// copy. Hashes that the tier does not hold are only counted, in Outcome.Unknown.
func (t *Translator) Remove(tier indexer.Tier, engines []uint64) Outcome {
	t.mustBeOpen()
	t.stats.Removals++
	var out Outcome
	if tier >= indexer.NumTiers || t.isCheckpoint(tier) {
		out.Unknown = len(engines)
		t.count(&out)
		return out
	}
	if t.heir != nil { // after a failover, skip the partitions that have this batch already
		t.scratch.engines = slices.DeleteFunc(append(t.scratch.engines[:0], engines...), t.hashHasBatch)
		out.Settled = len(engines) - len(t.scratch.engines)
		engines = t.scratch.engines
	}
	for part := range slices.Chunk(engines, removeBatch) {
		if t.repeats != nil && tier == indexer.Device {
			t.removeWithRepeats(part, &out)
		} else {
			t.remove(tier, part, &out)
		}
	}
	t.flushRanges()
	if len(t.loose) > 0 {
		t.forgetLoose(engines)
	}
	if out.Unknown > 0 {
		t.lacking.subtract(tier, out.Unknown)
	}
	t.blocks.expect(len(engines)) // an engine usually evicts before a store of similar size
	t.blocks.fit()
	t.count(&out)
	return out
}

// remove applies a removal of at most removeBatch hashes. If the device is the only tier that holds blocks, every
// removed block is also unmapped, so take can erase all the table entries in one pass.
func (t *Translator) remove(tier indexer.Tier, engines []uint64, out *Outcome) {
	m := &t.blocks
	if m.count == 0 {
		for _, h := range engines {
			t.removeUnmapped(h, tier, out)
		}
		return
	}
	onlyTier := tier == indexer.Device && (m.lower == nil || t.hybridOnDevice())
	if !onlyTier {
		t.removeFromTier(tier, engines, out)
		return
	}
	if len(t.copies.extra[tier]) > 0 {
		engines = t.removeDuplicates(engines, out)
		if len(engines) == 0 {
			return
		}
	}
	probes := t.scratch.probes(len(engines))
	m.take(engines, probes)
	if t.hybrid != nil {
		m.prefetchAnnexes(probes)
	}
	t.dropTaken(engines, probes, out)
}

// dropTaken ends the claims of the blocks whose table entries take has erased. It queues their positions for the frame,
// and frees the units and runs that become empty. blocks[i].id is 0 if engines[i] was not mapped.
func (t *Translator) dropTaken(engines []uint64, blocks []probe, out *Outcome) {
	m := &t.blocks
	var run uint32
	var rec *runRecord
	gone := 0
	for i := 0; i < len(blocks); {
		id := blocks[i].id
		if id == 0 {
			t.removeUnmapped(engines[i], indexer.Device, out)
			i++
			continue
		}
		if n := t.dropWholeUnits(blocks[i:]); n > 0 {
			gone += n
			i += n
			continue
		}
		u := id >> 2
		dead := uint32(0)
		for ; i < len(blocks) && blocks[i].id>>2 == u; i++ {
			dead |= 1 << (blocks[i].id & 3)
		}
		if t.hybrid != nil { // the blocks also lose their checkpoints and links
			t.dropRemoved(u, dead, indexer.Device)
			out.Dropped += bits.OnesCount32(dead)
			continue
		}
		unit := m.unit(u)
		word := unit[0]
		if r := uint32(word & runMask); r != run {
			run = r
			rec = t.runs.at(r)
		}
		gone += bits.OnesCount32(dead)
		t.dropPositions(indexer.Device, run, rec, unitPos(word), dead)
		word &^= uint64(dead) << maskShift
		unit[0] = word
		if word&maskBits == 0 {
			m.freeUnit(u)
			t.releaseUnits(run, rec, unit, 1)
		}
	}
	t.stats.Held[indexer.Device] -= uint64(gone)
	out.Dropped += gone
}

// dropWholeUnits drops the leading blocks if they fill adjacent units of one run, and returns their number. An engine
// evicts long stretches of a prompt at once, forwards or backwards, so most blocks of a removal take this shortcut.
func (t *Translator) dropWholeUnits(blocks []probe) (n int) {
	const step = 1 << baseShift
	m := &t.blocks
	var low, high uint64 // the run and position of the first and the last unit
	var last *[unitWords]uint64
	for ; len(blocks) >= 4; blocks = blocks[4:] {
		id := blocks[0].id
		if id == 0 || (id^blocks[1].id)|(id^blocks[2].id)|(id^blocks[3].id) > 3 {
			break // take returns each block once, so four blocks of one unit are the whole unit
		}
		unit := m.unit(id >> 2)
		at := unit[0] & (1<<maskShift - 1)
		if n == 0 {
			low, high = at, at
		} else if at+step != low && at != high+step {
			break
		}
		if t.hybrid != nil && !t.hybrid.unlinkBareUnit(id>>2) {
			break
		}
		low = min(low, at)
		if at >= high {
			high, last = at, unit
		}
		unit[0] &^= maskBits
		m.freeUnit(id >> 2)
		n += 4
	}
	if n > 0 {
		run := uint32(low & runMask)
		rec := t.runs.at(run)
		t.addRange(indexer.OpDrop, indexer.Device, run, rec, unitPos(low), n)
		t.releaseUnits(run, rec, last, n/4)
	}
	return n
}

// removeWithRepeats is remove for the device tier while the slot has repeated blocks (repeats.go). It applies the
// removal in parts that end before each repeated block. The engine may remove both copies of such a block in one event,
// and noteRemovedRepeat must see the effect of the first.
func (t *Translator) removeWithRepeats(engines []uint64, out *Outcome) {
	r := t.repeats
	r.peak = max(r.peak, t.stats.Held[indexer.Device])
	from := 0
	for i, h := range engines {
		r.removed++
		if !r.filter.has(h) || r.blocks[h] == nil || r.blocks[h].copies == 0 {
			continue
		}
		if from < i {
			t.remove(indexer.Device, engines[from:i], out)
			from = i
		}
		t.noteRemovedRepeat(h, out)
	}
	t.remove(indexer.Device, engines[from:], out)
}

// removeDuplicates ends one copy of each hash that the device holds several times, and returns the other hashes.
func (t *Translator) removeDuplicates(engines []uint64, out *Outcome) []uint64 {
	hadDuplicate := func(h uint64) bool { return t.copies.take(h, indexer.Device) }
	t.scratch.keys = slices.DeleteFunc(append(t.scratch.keys[:0], engines...), hadDuplicate)
	out.Trimmed += len(engines) - len(t.scratch.keys)
	return t.scratch.keys
}

// removeFromTier is the branch of remove for a lower tier, and for the device while lower tiers hold blocks. Another
// tier may still hold a removed block, so each hash is looked up first, and is unmapped only when it leaves its last
// tier.
func (t *Translator) removeFromTier(tier indexer.Tier, engines []uint64, out *Outcome) {
	m := &t.blocks
	probes := t.scratch.probes(len(engines))
	m.probe(engines, probes)
	ending := tier.Mask() // the tiers that a block leaves
	if t.hybrid != nil && tier <= indexer.Host {
		ending |= checkpointOf[tier].Mask()
	}
	var cur, have, dead uint32 // the current unit, its positions held in the tier, and those to drop
	for i, h := range engines {
		p := &probes[i]
		id := p.id
		if id == 0 || m.key(id) != h {
			id = m.resolve(h, p)
		}
		if id == 0 {
			t.removeUnmapped(h, tier, out)
			continue
		}
		if id>>2 != cur {
			t.dropRemoved(cur, dead, tier)
			cur = id >> 2
			dead = 0
			have = m.tierBits(cur, tier)
		}
		bit := uint32(1) << (id & 3)
		if have&^dead&bit == 0 {
			out.Unknown++
			continue
		}
		if t.copies.take(h, tier) {
			out.Trimmed++ // other copies remain, so the claim stays
			continue
		}
		dead |= bit
		out.Dropped++
		if m.lower != nil && m.tiers(id)&^ending != 0 {
			t.hybrid.touch(node{h, id})
			continue
		}
		if p.found&probeMatch != 0 && p.id == id {
			m.table[p.home*bucketWords+uint32(bits.TrailingZeros32(p.found))] = 0
			m.count--
			m.removed++
		} else {
			m.erase(h)
		}
	}
	t.dropRemoved(cur, dead, tier)
}

// dropRemoved drops the positions in the bit set dead of unit u from a tier. In a hybrid slot, their checkpoints in
// that tier go first.
func (t *Translator) dropRemoved(u, dead uint32, tier indexer.Tier) {
	if dead != 0 && t.hybrid != nil && tier <= indexer.Host {
		t.dropCheckpoints(u, dead, tier)
	}
	t.dropUnit(u, dead, tier, true)
}
