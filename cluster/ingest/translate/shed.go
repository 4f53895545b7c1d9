package translate

import (
	"math"
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// Shed implements Interface. It drops blocks to meet a memory limit (rule N8).
func (t *Translator) Shed(share float64, in func(indexer.PartitionID) bool) Outcome {
	t.mustBeOpen()
	var out Outcome
	have := t.blocks.len()
	var wanted []bool // by index in partTable
	if in != nil {
		for i := range t.parts.list {
			wanted = append(wanted, in(t.parts.list[i].id))
		}
		have = t.mappedIn(wanted)
	}
	if n := int(math.Ceil(share * float64(have))); n > 0 {
		t.shed(min(n, have), wanted, &out)
	}
	t.sweepLoose()
	t.count(&out)
	return out
}

// shedWindows is the number of windows into which a pass of shed divides the units.
const shedWindows = 16

// shed drops at least n blocks from all their tiers. It drops only from the wanted partitions (nil = all),
// which must hold at least n blocks.
//
// It uses the clock algorithm on the units. The hand visits the windows in ascending order, and the units of
// each window in descending order. New units usually follow old ones, so the oldest prompts are dropped first.
// A run's units are usually in ascending order, so a run loses blocks from its end and a prefix remains. A run
// is spared for one pass if it was created, extended, announced again or used as a parent since the hand last
// visited it.
func (t *Translator) shed(n int, wanted []bool, out *Outcome) {
	m, hand := &t.blocks, &t.hand
	for n > 0 && m.len() > 0 {
		size := uint32(len(m.free) * 64)
		if hand.at <= hand.low {
			hand.low = hand.top
			if hand.low == 0 || hand.low >= size {
				hand.low = 0
				hand.pass = (hand.pass + 1) &^ touchedMark
			}
			hand.top = min(size, hand.low+max(chunkUnits, size/shedWindows))
			hand.at = hand.top
		}
		hand.at--
		u := hand.at
		if u == 0 || u >= size || m.chunks[u/chunkUnits] == nil || m.free[u>>6]>>(u&63)&1 != 0 {
			continue
		}
		run := uint32(m.unit(u)[0] & runMask)
		rec := t.runs.at(run)
		if wanted != nil && !wanted[rec.part] {
			continue
		}
		if rec.mark&touchedMark != 0 {
			rec.mark = hand.pass
			continue
		}
		if rec.mark == hand.pass {
			continue
		}
		got := t.shedUnit(u, run, rec)
		out.Shed += got
		n -= got
	}
	t.flushRanges()
	m.fit()
}

// mappedIn counts the blocks of the wanted partitions.
func (t *Translator) mappedIn(wanted []bool) (n int) {
	m := &t.blocks
	for u := uint32(1); u < uint32(len(m.free)*64); u++ {
		if m.chunks[u/chunkUnits] == nil || m.free[u>>6]>>(u&63)&1 != 0 {
			continue
		}
		if wanted[t.runs.at(uint32(m.unit(u)[0]&runMask)).part] {
			n += bits.OnesCount32(m.liveBits(u))
		}
	}
	return n
}

// shedUnit drops all blocks of a unit and returns their number.
func (t *Translator) shedUnit(u, run uint32, rec *runRecord) int {
	m := &t.blocks
	unit := m.unit(u)
	base := unitPos(unit[0])
	live := m.liveBits(u)
	for l := live; l != 0; l &= l - 1 {
		h := unit[1+bits.TrailingZeros32(l)]
		t.copies.forget(h)
		t.hybrid.forget(h, indexer.AllTiers.Mask())
	}
	for tier := range indexer.Tier(indexer.NumTiers) {
		set := m.tierBits(u, tier)
		t.stats.Held[tier] -= uint64(bits.OnesCount32(set))
		for d := set; d != 0; {
			from := bits.TrailingZeros32(d)
			k := bits.TrailingZeros32(^(d >> from))
			t.addRange(indexer.OpDrop, tier, run, rec, base+from, k)
			d &^= (1<<k - 1) << from
		}
		if set != 0 {
			if _, freed := m.dropTiers(u, set, tier); freed {
				t.releaseUnit(run, rec)
			}
		}
	}
	return bits.OnesCount32(live)
}
