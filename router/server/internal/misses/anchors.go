package misses

import (
	"time"

	"github.com/kvcluster/kvcluster/router/internal/sketch"
)

const (
	// A keeper's models share one table of anchors, which takes 7 MiB. It has room for those of 16 million tokens.
	anchorBucketBits, anchorsPerBucket = 15, 8
	// anchorRetention is how long the table keeps the anchors up to its limit, however busy the models are.
	anchorRetention = 10 * time.Minute
	// A tick is short enough for each prompt to have its own. Ticks wrap after five days.
	tick = 100 * time.Microsecond
)

// anchorTable has the latest use of the anchors of recent prompts. A full bucket drops the anchor with the highest
// product of age and rank among those that it need not keep. Under load, the table thus thins out, and does not forget
// whole conversations.
type anchorTable struct {
	buckets [1 << anchorBucketBits]anchorBucket
	began   time.Time
	now     uint32 // the tick of the latest prompt
	// reliable is the rank up to which anchors last for anchorRetention. It falls with each that does not.
	reliable float64
}

type anchorBucket struct {
	hashes [anchorsPerBucket]uint32
	ticks  [anchorsPerBucket]uint32 // 0 = free
	ranks  [anchorsPerBucket]uint16
	uses   [anchorsPerBucket]anchorUse
}

// anchorUse describes an anchor's place in a prompt.
type anchorUse struct {
	offset, length uint32 // length is that of the prompt
	context        uint16
	limit          uint16 // of the prompt's sketch
	only           bool   // no earlier prompt had the anchor
	stays          uint8  // how many prompts in a row, up to minStays, have left the anchor in its place
}

// place is an anchor of a prompt, with its latest use in an earlier one.
type place struct {
	sketch.Anchor
	source  uint32 // identifies that prompt; 0 = none
	earlier anchorUse
	origin  origin
}

// repeat is an anchor that the same prompt has had before, at the offset first.
type repeat struct {
	sketch.Anchor
	first uint32
}

func newAnchorTable(began time.Time) *anchorTable {
	return &anchorTable{began: began, reliable: sketch.AllRanks}
}

// limit returns the rank up to which an anchor that the table lacks is evidence of new text.
func (t *anchorTable) limit() uint16 { return uint16(t.reliable) }

// relax raises the limit by as much as two lost anchors lower it. Called each second, it lets about 1 % be lost.
func (t *anchorTable) relax() { t.reliable = min(t.reliable*(1+1.0/512), sketch.AllRanks) }

// visit records a prompt's anchors, and appends their places to dst. An anchor has one place, and may have repeats.
func (t *anchorTable) visit(dst []place, model uint64, s *sketch.Sketch, at time.Time) (_ []place, repeats []repeat) {
	elapsed := uint32(at.Sub(t.began) / tick)
	if int32(elapsed-t.now) > 0 {
		t.now = elapsed
	} else {
		t.now++
	}
	for _, a := range s.Anchors {
		b := &t.buckets[mix(model+uint64(a.Hash))>>(64-anchorBucketBits)]
		i, found := b.find(a)
		if found && b.ticks[i] == t.now {
			repeats = append(repeats, repeat{a, b.uses[i].offset})
			continue
		}
		p := place{Anchor: a}
		if !found {
			i = t.evict(b)
		} else if t.now-b.ticks[i] <= uint32(maxHistory/tick) {
			p.source = b.ticks[i]
			p.earlier = b.uses[i]
		}
		b.hashes[i] = a.Hash
		b.ticks[i] = t.now
		b.ranks[i] = a.Rank
		b.uses[i] = anchorUse{offset: a.Offset, length: s.Length, context: a.Context, limit: s.Limit, only: p.source == 0}
		if p.source != 0 && p.isShiftedBy(0) {
			b.uses[i].stays = min(p.earlier.stays+1, minStays)
		}
		dst = append(dst, p)
	}
	return dst, repeats
}

func (b *anchorBucket) find(a sketch.Anchor) (i int, found bool) {
	for i, hash := range &b.hashes {
		if hash == a.Hash && b.ranks[i] == a.Rank && b.ticks[i] != 0 {
			return i, true
		}
	}
	return 0, false
}

// evict returns the entry of a bucket that a new anchor takes.
func (t *anchorTable) evict(b *anchorBucket) (victim int) {
	const expendable = 1 << 48 // more than any product
	var highest uint64
	for i, used := range &b.ticks {
		if used == 0 {
			return i
		}
		age := t.now - used
		score := uint64(age) * (uint64(b.ranks[i]) + 1)
		if b.ranks[i] > t.limit() || age > uint32(anchorRetention/tick) {
			score += expendable
		}
		if score > highest {
			highest = score
			victim = i
		}
	}
	if highest < expendable {
		t.reliable = max(t.reliable*(1-1.0/1024), 1)
	}
	return victim
}
