package translate

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// A frame names claimed and dropped blocks as ranges of a run's positions. This file ends the claims of a unit's
// positions, and merges adjacent positions into ranges before they are written.

// dropUnit drops the positions in the bit set dead of unit u from one tier, and frees the unit if no position remains.
// send is false if the frame clears the whole tier, so that the owners need no ranges. The caller must erase the table
// entries of the positions that no tier holds any more.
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
		t.releaseUnits(run, t.runs.at(run), m.unit(u), 1)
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

// pendingRange is a range of claimed or dropped positions that is not yet in a frame, because adjacent
// positions may still be merged into it. The translator has one per tier.
type pendingRange struct {
	run  uint32         // index in runTable
	wire indexer.Run    // the run's number in frames
	part uint16         // index in partTable
	kind indexer.OpKind // OpClaim or OpDrop
	from int32          // first position
	to   int32          // exclusive; 0 = no range is pending
}

// addRange claims or drops n positions of a run, starting at from. The positions join the tier's pending range if they
// are adjacent to it. Otherwise that range is written to its frame, and a new one begins.
//
// The caller must call flushDrops before the event ends. Claims may wait for later events, because connectors store
// block by block, but claims are written before any later drop or clear.
func (t *Translator) addRange(kind indexer.OpKind, tier indexer.Tier, run uint32, rec *runRecord, from, n int) {
	p := &t.pending[tier]
	if p.run == run && p.to != 0 && p.kind == kind {
		if int(p.from) == from+n {
			p.from = int32(from)
			return
		}
		if int(p.to) == from {
			p.to += int32(n)
			return
		}
	}
	t.flushRange(tier)
	if kind == indexer.OpDrop {
		t.flushKind(indexer.OpClaim)
	}
	*p = pendingRange{run: run, wire: rec.name(), part: rec.part, kind: kind, from: int32(from), to: int32(from + n)}
}

// flushRange writes the pending range of a tier to the frame of its partition.
func (t *Translator) flushRange(tier indexer.Tier) {
	p := &t.pending[tier]
	if p.to == 0 {
		return
	}
	if t.hybrid != nil && tier <= indexer.Host && p.kind == indexer.OpDrop {
		// Drop the checkpoints first. An owner then holds these blocks as one piece, and drops them in one step.
		if checkpoint := checkpointOf[tier]; t.pending[checkpoint].run == p.run {
			t.flushRange(checkpoint)
		}
	}
	r := indexer.MakeRange(p.wire, int(p.from), int(p.to-p.from))
	if b := t.builder(uint32(p.part)); p.kind == indexer.OpDrop {
		b.Drop(tier, r)
	} else {
		b.Claim(tier, r)
	}
	p.to = 0
}

func (t *Translator) flushDrops() { t.flushKind(indexer.OpDrop) }

func (t *Translator) flushKind(kind indexer.OpKind) {
	for tier := range t.pending {
		if p := &t.pending[tier]; p.to != 0 && p.kind == kind {
			t.flushRange(indexer.Tier(tier))
		}
	}
}

// flushRanges writes the pending ranges of all tiers.
func (t *Translator) flushRanges() {
	for tier := range t.pending {
		if t.pending[tier].to != 0 {
			t.flushRange(indexer.Tier(tier))
		}
	}
}
