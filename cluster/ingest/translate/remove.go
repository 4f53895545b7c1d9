package translate

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// removeBatch bounds the hashes probed at once, so that what the probes brought
// into the cache is still there when it is used.
const removeBatch = 512

// fewOf is the part of a slot's blocks below which a clear of one tier is sent as ranges.
const fewOf = 16

// Remove translates one removal event: each hash loses its claim in one tier.
// Hashes that have none there are counted, nothing else happens to them.
func (t *Translator) Remove(tier indexer.Tier, engines []uint64) Outcome {
	t.mustBeOpen()
	var out Outcome
	if tier >= indexer.NumTiers || t.isCheckpoint(tier) {
		out.Unknown = len(engines)
		t.count(&out)
		return out
	}
	if t.heir != nil {
		all := len(engines)
		engines = t.unsettled(engines)
		out.Settled = all - len(engines)
	}
	for left := engines; len(left) > 0; {
		n := min(len(left), removeBatch)
		t.remove(tier, left[:n], &out)
		left = left[n:]
	}
	if t.hybrid != nil {
		for _, h := range engines {
			t.hybrid.touch(h)
			t.dropCheckpoint(h, tier)
		}
	}
	t.flushRanges()
	if len(t.loose) > 0 {
		t.forgetLoose(engines)
	}
	t.blocks.expect(len(engines)) // an engine evicts to make room for a store
	t.blocks.fit()
	t.count(&out)
	return out
}

func (t *Translator) remove(tier indexer.Tier, engines []uint64, out *Outcome) {
	m := &t.blocks
	if m.count == 0 {
		for _, h := range engines {
			t.removeUnmapped(h, tier, out)
		}
		return
	}
	probes := t.scratch.probes(len(engines))
	if tier == indexer.Device && m.lower == nil {
		if len(t.copies.extra[tier]) > 0 {
			if engines = t.takeCopies(engines, out); len(engines) == 0 {
				return
			}
			probes = probes[:len(engines)]
		}
		m.take(engines, probes)
		t.dropTaken(engines, probes, out)
		return
	}
	m.probe(engines, probes)
	var cur, have, dead uint32 // unit in hand; its positions held in the tier, and to be dropped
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
			t.dropUnit(cur, dead, tier)
			cur, dead = id>>2, 0
			have = m.tierBits(cur, tier)
		}
		bit := uint32(1) << (id & 3)
		if have&^dead&bit == 0 {
			out.Unknown++
			continue
		}
		if t.copies.take(h, tier) {
			out.Trimmed++ // one of several copies: the claim stays
			continue
		}
		dead |= bit
		out.Dropped++
		if m.lower != nil && m.tiers(id) != tier.Mask() {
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
	t.dropUnit(cur, dead, tier)
}

// dropTaken ends the device tier, the only one there is, of blocks that are no longer mapped.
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
		u, dead := id>>2, uint32(0)
		for ; i < len(blocks) && blocks[i].id>>2 == u; i++ {
			dead |= 1 << (blocks[i].id & 3)
		}
		unit := m.unit(u)
		word := unit[0]
		if r := uint32(word & runMask); r != run {
			run, rec = r, t.runs.at(r)
		}
		gone += bits.OnesCount32(dead)
		t.dropPositions(indexer.Device, run, rec, unitPos(word), dead)
		word &^= uint64(dead) << maskShift
		if unit[0] = word; word&maskBits == 0 {
			m.freeUnit(u)
			t.releaseUnit(run, rec)
		}
	}
	t.stats.Held[indexer.Device] -= uint64(gone)
	out.Dropped += gone
}

// dropPositions says which positions of a unit, that begins at base, are dropped.
func (t *Translator) dropPositions(tier indexer.Tier, run uint32, rec *runRecord, base int, dead uint32) {
	for dead != 0 {
		first := stretches[dead&0xf]
		t.addRange(indexer.OpDrop, tier, run, rec, base+int(first.from), int(first.n))
		dead &= dead + dead&-dead
	}
}

// stretches has the first stretch of consecutive positions in each set of a unit's four.
var stretches = [16]struct{ from, n uint8 }{
	0b0001: {0, 1}, 0b0010: {1, 1}, 0b0011: {0, 2}, 0b0100: {2, 1}, 0b0101: {0, 1}, 0b0110: {1, 2}, 0b0111: {0, 3},
	0b1000: {3, 1}, 0b1001: {0, 1}, 0b1010: {1, 1}, 0b1011: {0, 2}, 0b1100: {2, 2}, 0b1101: {0, 1}, 0b1110: {1, 3}, 0b1111: {0, 4},
}

// removeUnmapped handles a removed hash that is not mapped: it may be in the pool.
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

// dropUnit ends one tier for the positions in dead of a unit. Entries of positions
// that no tier holds any more are erased by the caller.
func (t *Translator) dropUnit(u, dead uint32, tier indexer.Tier) {
	if dead == 0 {
		return
	}
	m := &t.blocks
	word := m.unit(u)[0]
	run, base := uint32(word&runMask), unitPos(word)
	rec := t.runs.at(run)
	t.stats.Held[tier] -= uint64(bits.OnesCount32(dead))
	t.dropPositions(tier, run, rec, base, dead)
	m.clearTierBits(u, dead, tier)
	if m.liveBits(u) == 0 {
		m.freeUnit(u)
		t.releaseUnit(run, rec)
	}
}

// releaseUnit takes a freed unit off its run.
func (t *Translator) releaseUnit(run uint32, rec *runRecord) {
	if rec.extent -= oneUnit; rec.units() == 0 {
		t.spaces.release(rec.ns)
		t.runs.retire(&t.parts, run)
	}
}

// Clear translates a clear of one tier, or of everything.
func (t *Translator) Clear(tier indexer.Tier) Outcome {
	t.mustBeOpen()
	var out Outcome
	switch {
	case t.isCheckpoint(tier):
	case t.heir != nil && (tier == indexer.AllTiers || tier < indexer.NumTiers):
		out.Dropped = t.clearUnsettled(tier)
	case tier == indexer.AllTiers:
		out.Dropped = t.clearAll()
	case tier < indexer.NumTiers:
		out.Dropped = t.clearTier(tier)
	}
	if t.heir == nil && tier.Mask().Has(indexer.Device) {
		t.copies.doubts, t.lossesAtClear = nil, t.losses()
	}
	t.clearGroups(tier, out.Dropped > 0)
	if out.Dropped > 0 {
		t.sweepLoose()
	}
	t.count(&out)
	return out
}

// clearAll drops every claim and every orphan, and returns the number of claims.
func (t *Translator) clearAll() int {
	if t.blocks.len() == 0 && t.pool.len() == 0 {
		return 0
	}
	t.ledger.reset()
	n := t.sendClear(indexer.AllTiers)
	for tier := range t.stats.Held {
		if !t.isCheckpoint(indexer.Tier(tier)) {
			n += int(t.stats.Held[tier])
		}
		t.stats.Held[tier] = 0
	}
	t.blocks.reset()
	t.runs.each(func(run uint32, rec *runRecord) {
		t.spaces.release(rec.ns)
		t.runs.retire(&t.parts, run)
	})
	t.pool.clear(indexer.AllTiers)
	t.clearCopies(indexer.AllTiers)
	t.clearGroups(indexer.AllTiers, true)
	return n
}

// clearTier costs nothing where there is nothing: a batch may have a million clears.
func (t *Translator) clearTier(tier indexer.Tier) int {
	n := int(t.stats.Held[tier])
	if n == 0 && t.pool.held[tier] == 0 {
		return 0
	}
	if n > 0 {
		// A clear costs an owner all that the slot has there, so it is told the ranges where
		// that is much more than goes.
		few := n < t.blocks.len()/fewOf
		if !few {
			t.voidLedger(tier)
			t.sendClear(tier)
		}
		t.blocks.eachHeld(tier, n, func(u, set uint32) {
			word := t.blocks.unit(u)[0]
			run := uint32(word & runMask)
			rec := t.runs.at(run)
			if few {
				t.dropPositions(tier, run, rec, unitPos(word), set)
			}
			if _, freed := t.blocks.dropTiers(u, set, tier); freed {
				t.releaseUnit(run, rec)
			}
		})
		t.flushRanges()
		t.stats.Held[tier] = 0
		t.blocks.fit()
	}
	t.pool.clear(tier)
	t.clearCopies(tier)
	return n
}

// sendClear puts a clear into the frame of every partition where the slot holds
// anything. It returns 0.
func (t *Translator) sendClear(tier indexer.Tier) int {
	for p := range t.parts.list {
		if t.parts.list[p].runs > 0 {
			t.builder(uint32(p)).Clear(tier)
		}
	}
	return 0
}
