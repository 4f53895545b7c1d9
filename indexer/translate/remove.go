package translate

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// removeBatch limits the hashes that are probed at once, so that their buckets stay in the CPU cache until used.
const removeBatch = 512

// A clear of a tier with less than 1/smallClearDivisor of the slot's blocks is sent as drops of ranges.
const smallClearDivisor = 16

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
	if t.heir != nil { // omit the partitions that have already applied the batch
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
	t.lacking.subtract(tier, out.Unknown)
	t.blocks.expect(len(engines)) // an engine usually evicts before a store of similar size
	t.blocks.fit()
	t.count(&out)
	return out
}

// remove applies a removal of at most removeBatch hashes. It has a fast path for slots without lower tiers.
func (t *Translator) remove(tier indexer.Tier, engines []uint64, out *Outcome) {
	m := &t.blocks
	if m.count == 0 {
		for _, h := range engines {
			t.removeUnmapped(h, tier, out)
		}
		return
	}
	probes := t.scratch.probes(len(engines))
	if tier == indexer.Device && (m.lower == nil || t.hybridOnDevice()) {
		if len(t.copies.extra[tier]) > 0 {
			t.scratch.keys = slices.DeleteFunc(append(t.scratch.keys[:0], engines...), func(h uint64) bool { return t.copies.take(h, tier) })
			out.Trimmed += len(engines) - len(t.scratch.keys)
			engines = t.scratch.keys
			if len(engines) == 0 {
				return
			}
			probes = probes[:len(engines)]
		}
		m.take(engines, probes)
		if t.hybrid != nil {
			t.dropTakenHybrid(engines, probes, out)
		} else {
			t.dropTaken(engines, probes, out)
		}
		return
	}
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

// dropTakenHybrid is dropTaken for a slot that also has checkpoints and links to drop.
func (t *Translator) dropTakenHybrid(engines []uint64, blocks []probe, out *Outcome) {
	t.blocks.prefetchAnnexes(blocks)
	var cur, dead uint32 // the current unit, and its positions to drop
	for i := range blocks {
		id := blocks[i].id
		if id == 0 {
			t.removeUnmapped(engines[i], indexer.Device, out)
			continue
		}
		if id>>2 != cur {
			t.dropRemoved(cur, dead, indexer.Device)
			cur = id >> 2
			dead = 0
		}
		dead |= 1 << (id & 3)
		out.Dropped++
	}
	t.dropRemoved(cur, dead, indexer.Device)
}

// dropRemoved is dropUnit for a removal. It also drops the tier's checkpoints.
func (t *Translator) dropRemoved(u, dead uint32, tier indexer.Tier) {
	if dead != 0 && t.hybrid != nil && tier <= indexer.Host {
		t.dropCheckpoints(u, dead, tier)
	}
	t.dropUnit(u, dead, tier, true)
}

// dropTaken completes the fast path of remove. It drops the blocks whose entries take has removed, and frees
// empty units.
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
			t.releaseUnit(run, rec)
		}
	}
	t.stats.Held[indexer.Device] -= uint64(gone)
	out.Dropped += gone
}

// dropWholeUnits drops the leading blocks that fill adjacent units of one run, and returns their number. Most of an
// eviction has that form, in either direction.
func (t *Translator) dropWholeUnits(blocks []probe) (n int) {
	const step = 1 << baseShift
	m := &t.blocks
	var low, high uint64 // the run and position of the first and the last unit
	for ; len(blocks) >= 4; blocks = blocks[4:] {
		id := blocks[0].id
		if id == 0 || (id^blocks[1].id)|(id^blocks[2].id)|(id^blocks[3].id) > 3 {
			break // take reports a block only once, so four of one unit are all of it
		}
		unit := m.unit(id >> 2)
		at := unit[0] & (1<<maskShift - 1)
		if n == 0 {
			low, high = at, at
		} else if at+step != low && at != high+step {
			break
		}
		low, high = min(low, at), max(high, at)
		unit[0] &^= maskBits
		m.freeUnit(id >> 2)
		n += 4
	}
	if n > 0 {
		run := uint32(low & runMask)
		rec := t.runs.at(run)
		t.addRange(indexer.OpDrop, indexer.Device, run, rec, unitPos(low), n)
		rec.extent -= uint32(n/4-1) * oneUnit
		t.releaseUnit(run, rec)
	}
	return n
}

// dropPositions adds drops for the positions in the bit set dead, of a unit that begins at position base.
func (t *Translator) dropPositions(tier indexer.Tier, run uint32, rec *runRecord, base int, dead uint32) {
	for dead != 0 {
		first := firstRange[dead&0xf]
		t.addRange(indexer.OpDrop, tier, run, rec, base+int(first.from), int(first.n))
		dead &= dead + dead&-dead
	}
}

// firstRange maps each set of a unit's four positions to its first range of consecutive positions.
var firstRange = [16]struct{ from, n uint8 }{
	0b0001: {0, 1}, 0b0010: {1, 1}, 0b0011: {0, 2}, 0b0100: {2, 1}, 0b0101: {0, 1}, 0b0110: {1, 2}, 0b0111: {0, 3},
	0b1000: {3, 1}, 0b1001: {0, 1}, 0b1010: {1, 1}, 0b1011: {0, 2}, 0b1100: {2, 2}, 0b1101: {0, 1}, 0b1110: {1, 3}, 0b1111: {0, 4},
}

// removeUnmapped applies the removal of a hash that is not mapped, but may be an orphan.
func (t *Translator) removeUnmapped(h uint64, tier indexer.Tier, out *Outcome) {
	switch {
	case !t.pool.holds(h, tier):
		out.Unknown++
	case t.copies.take(h, tier):
		out.Trimmed++
	default:
		t.pool.dropTier(h, tier)
		out.Forgotten++
	}
}

// dropUnit drops a unit's positions in the bit set dead from one tier. send is false if the frame clears the tier.
// The caller must erase the table entries of the positions that no tier holds any more.
func (t *Translator) dropUnit(u, dead uint32, tier indexer.Tier, send bool) {
	if dead == 0 {
		return
	}
	m := &t.blocks
	run := m.run(u << 2)
	t.stats.Held[tier] -= uint64(bits.OnesCount32(dead))
	if send {
		t.dropPositions(tier, run, t.runs.at(run), m.pos(u<<2), dead)
	}
	m.clearTierBits(u, dead, tier)
	live := m.liveBits(u)
	if t.hybrid != nil && dead&^live != 0 {
		t.unlink(u, dead&^live)
	}
	if live == 0 {
		m.freeUnit(u)
		t.releaseUnit(run, t.runs.at(run))
	}
}

// dropTiers is dropUnit for several tiers, which need not hold the positions. It also erases the table entries,
// and returns the number of claims dropped.
func (t *Translator) dropTiers(u, set uint32, tiers indexer.TierMask, send bool) (claims int) {
	m := &t.blocks
	before := m.liveBits(u)
	for ; tiers != 0; tiers &= tiers - 1 {
		held := set & m.tierBits(u, lowest(tiers))
		claims += bits.OnesCount32(held)
		t.dropUnit(u, held, lowest(tiers), send)
	}
	for dead := before &^ m.liveBits(u); dead != 0; dead &= dead - 1 {
		m.erase(m.unit(u)[1+bits.TrailingZeros32(dead)])
	}
	return claims
}

// releaseUnit decrements a run's unit count after a unit was freed, and retires the run if it is empty.
func (t *Translator) releaseUnit(run uint32, rec *runRecord) {
	rec.extent -= oneUnit
	if rec.units() == 0 {
		t.namespaces.release(rec.ns)
		t.runs.retire(&t.parts, run)
		t.repeats.forgetRun(run)
	}
}

// Clear translates a clear of one tier or of all tiers.
func (t *Translator) Clear(tier indexer.Tier) Outcome {
	t.mustBeOpen()
	var out Outcome
	switch {
	case t.isCheckpoint(tier):
	case t.heir != nil && (tier == indexer.AllTiers || tier < indexer.NumTiers):
		out.Dropped = t.clearUnapplied(tier)
	case tier == indexer.AllTiers:
		out.Dropped = t.clearAll()
	case tier < indexer.NumTiers:
		out.Dropped = t.clearTier(tier)
	}
	if t.heir == nil && tier.Mask().Has(indexer.Device) {
		t.copies.uncounted = nil
		t.lossesAtClear = t.losses()
		t.dropDoubts()
	}
	if tier.Mask().Has(indexer.Device) {
		t.repeats = nil
	}
	t.lacking.clear(tier.Mask())
	t.clearGroups(tier, out.Dropped > 0)
	if out.Dropped > 0 {
		t.sweepLoose()
	}
	t.count(&out)
	return out
}

// clearAll drops every claim and every orphan, and returns the number of claims.
func (t *Translator) clearAll() int {
	if t.blocks.len() == 0 && t.pool.len() == 0 && t.ledger.bytes() == 0 {
		return 0
	}
	t.dropDoubts()
	t.repeats = nil
	t.ledger.reset()
	t.sendClear(indexer.AllTiers)
	n := 0
	for tier := range t.stats.Held {
		if !t.isCheckpoint(indexer.Tier(tier)) {
			n += int(t.stats.Held[tier])
		}
		t.stats.Held[tier] = 0
	}
	t.blocks.reset()
	t.hybrid.reset()
	t.runs.each(func(run uint32, rec *runRecord) {
		t.namespaces.release(rec.ns)
		t.runs.retire(&t.parts, run)
	})
	t.pool.clear(indexer.AllTiers)
	t.clearCopies(indexer.AllTiers)
	t.clearGroups(indexer.AllTiers, true)
	return n
}

// clearTier clears one tier and returns the number of claims dropped. It returns immediately for an empty
// tier, because a batch may contain a million clears.
func (t *Translator) clearTier(tier indexer.Tier) int {
	n := int(t.stats.Held[tier])
	if n == 0 && t.pool.held[tier] == 0 {
		return 0
	}
	if n > 0 {
		// A clear makes an owner scan the whole replica, so send ranges instead if the tier holds only a small
		// share of the blocks.
		few := n < t.blocks.len()/smallClearDivisor
		if !few {
			t.dropLedgerForClear(tier)
			t.sendClear(tier)
		}
		t.blocks.eachHeld(tier, n, func(u, set uint32) { t.dropTiers(u, set, tier.Mask(), few) })
		t.flushRanges()
		t.blocks.fit()
	}
	t.pool.clear(tier)
	t.clearCopies(tier)
	return n
}

// sendClear adds a clear to the frame of every partition in which the slot has live runs.
func (t *Translator) sendClear(tier indexer.Tier) {
	t.flushRanges()
	for p := range t.parts.list {
		if t.parts.list[p].runs > 0 {
			t.builder(uint32(p)).Clear(tier)
		}
	}
}
