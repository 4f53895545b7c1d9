package translate

import "github.com/kvcluster/kvcluster/indexer"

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

// addRange claims or drops n positions of a run. It merges them into the tier's pending range if they are
// adjacent. The caller must call flushDrops before the event ends. Claims may wait for later events, because
// connectors store block by block, but they precede every later drop and clear.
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

func (t *Translator) flushRange(tier indexer.Tier) {
	p := &t.pending[tier]
	if p.to == 0 {
		return
	}
	if t.hybrid != nil && tier <= indexer.Host && p.kind == indexer.OpDrop {
		// Without their checkpoints, an owner holds these blocks as one piece, and drops them in one step.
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

func (t *Translator) flushRanges() {
	for tier := range t.pending {
		if t.pending[tier].to != 0 {
			t.flushRange(indexer.Tier(tier))
		}
	}
}
