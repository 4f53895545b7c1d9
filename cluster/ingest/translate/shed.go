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
		t.blocks.eachUnit(func(u uint32) {
			if !wanted[t.runOf(u<<2).part] {
				have -= bits.OnesCount32(t.blocks.liveBits(u))
			}
		})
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
		if u >= size || m.usedUnits(int(u/chunkUnits))>>(u%chunkUnits)&1 == 0 {
			continue
		}
		rec := t.runOf(u << 2)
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
		for live := m.liveBits(u); live != 0; live &= live - 1 {
			h := m.unit(u)[1+bits.TrailingZeros32(live)]
			t.copies.forget(h)
			t.hybrid.forget(h, indexer.AllTiers.Mask())
			out.Shed++
			n--
		}
		t.dropTiers(u, wholeUnit, indexer.AllTiers.Mask(), true)
	}
	t.flushRanges()
	m.fit()
}
