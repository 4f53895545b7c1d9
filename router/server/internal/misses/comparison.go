package misses

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/router/internal/sketch"
)

// origin says where the text at an anchor comes from.
type origin uint8

const (
	fresh    origin = iota // no recent prompt had it
	same                   // an earlier prompt had it after the same prefix, so it is held or evicted
	borrowed               // an earlier prompt had it, but is not what this one was made from
	moved                  // the prompt that this one was made from had it after another prefix
)

const (
	// slack is the bytes by which a name or a date may shift the later text, which then still counts as in its place.
	slack = 128
	// depthPerShift is the missed bytes before a text that allow it one more byte of shift.
	depthPerShift = 16
	// minPlaces is the fewest anchors from which a thinned sketch can tell a prompt's text from its boilerplate.
	minPlaces = 4
	// reach is the most text on each side that an anchor stands for, in mean gaps. An image has no anchors.
	reach = 3
	// minStays is how many prompts in a row must leave a text in its place before it counts as steady. Retrieved chunks
	// of equal length keep their place by chance, at most every second time.
	minStays = 6
)

// comparison divides the missed tokens of one prompt by their origin. Offsets and lengths are in a sketch's bytes.
//
// Text that an earlier prompt had is not always a changed prefix: prompts also share boilerplate, files and documents,
// which no client could move to their start. So a prompt counts as changed only as far as it repeats more than it adds,
// and only with text that stayed in its place, was shifted as a whole, or changed its order.
type comparison struct {
	*sketched
	sketch    *sketch.Sketch
	places    []place
	repeats   []repeat
	blockSize uint32

	start uint32 // of the text that may have missed
}

// compare returns what the prompt adds to its model's window. The table has kept the anchors up to tableLimit.
func (c *comparison) compare(tableLimit uint16) (found changes) {
	c.markOrigins()
	appends := c.sketch.Kind == sketch.NextTurn || c.followsEarlierPrompt()
	c.places = slices.DeleteFunc(c.places, func(p place) bool { return p.Offset < c.start })
	recorded := min(c.recordedLimit(), tableLimit)
	way := varied
	if !appends {
		way = c.markMoved()
	}
	if way == shiftedForward && c.beginsWithNewText(recorded) {
		way = summarized
	}

	isSwapped := way != reordered && c.isSwapped(ratio(float64(c.Held), c.tokensPerByte()))
	steadyShare := c.steadyShare()
	c.placeRepeats()
	limit := min(recorded, c.sketch.Limit)
	c.places = slices.DeleteFunc(c.places, func(p place) bool { return p.Rank > limit })
	missed := float64(c.Missed)
	if limit < sketch.AllRanks && len(c.places) < minPlaces {
		if appends {
			found.explained = missed
		}
		return found
	}
	bytes, uncovered := c.measure(limit)
	perByte := c.tokensPerByte()
	// A router does not know which of its text is held, so the index's exact figure bounds the parts.
	found.fresh = min((bytes[fresh]+uncovered)*perByte, missed)
	found.borrowed = min(bytes[borrowed]*perByte, missed-found.fresh)
	found.byWay[way] = min(bytes[moved]*perByte, missed-found.fresh-found.borrowed)
	if isSwapped {
		found.swapped = found.byWay[way]
	}
	if way == varied {
		found.steady = steadyShare * found.byWay[varied]
	}
	found.explained = max(missed-uncovered*perByte, 0)
	return found
}

func (c *comparison) tokensPerByte() float64 {
	if c.sketch.Kind == sketch.Tokens {
		return 1.0 / sketch.TokenBytes
	}
	return ratio(float64(c.Tokens), float64(c.sketch.Length))
}

// placeRepeats gives text that the prompt repeats the origin of its first use. It comes after the marking, because
// the table cannot tell where an earlier prompt had the repeats. A repeat of old text is moved if it stands within
// the change, as a reminder in each turn of a sliding window does. After the change, or without one, it is borrowed,
// because no prompt had it after this prefix.
func (c *comparison) placeRepeats() {
	changeFrom, changeTo := c.start, c.start
	for _, p := range c.places {
		switch p.origin {
		case same:
			changeFrom = p.Offset
		case moved:
			changeTo = p.Offset
		}
	}
	byOffset := func(p place, offset uint32) int { return cmp.Compare(p.Offset, offset) }
	for _, r := range c.repeats {
		if r.Offset < c.start {
			continue
		}
		p := place{Anchor: r.Anchor, origin: same}
		if first, isMissed := slices.BinarySearchFunc(c.places, r.first, byOffset); isMissed {
			p.origin = c.places[first].origin
		}
		switch {
		case p.origin == fresh || r.Offset < changeFrom:
		case r.Offset < changeTo:
			p.origin = moved
		case p.origin == same:
			p.origin = borrowed
		}
		at, _ := slices.BinarySearchFunc(c.places, r.Offset, byOffset)
		c.places = slices.Insert(c.places, at, p)
	}
}

// isSwapped reports whether most of the moved text once stood where this prompt has other text that was sent before.
// A retrieved document does so if it came first, and now follows another one. A text that varies is new instead.
func (c *comparison) isSwapped(held float64) bool {
	isMissed := func(p *place) bool { return p.origin == moved && float64(p.Offset) >= held }
	sentUpTo := held
	for _, p := range c.places {
		if isMissed(&p) {
			break
		}
		if p.origin == borrowed {
			sentUpTo = max(sentUpTo, float64(p.Offset)+sketch.Gap)
		}
	}
	wasEarlier := func(p *place) bool {
		return isMissed(p) && p.source != 0 && p.shift() > slack && float64(p.earlier.offset) < sentUpTo
	}
	return 2*c.count(wasEarlier) > c.count(isMissed)
}

// steadyShare returns the share of the moved text that has long been in its place, as instructions after a name have.
func (c *comparison) steadyShare() float64 {
	isMoved := func(p *place) bool { return p.origin == moved }
	isSteady := func(p *place) bool { return isMoved(p) && p.earlier.stays == minStays && p.isShiftedBy(0) }
	return ratio(float64(c.count(isSteady)), float64(c.count(isMoved)))
}

// followsEarlierPrompt reports whether the text before the first borrowed place has the whole of an earlier prompt, so
// that this one is its next turn. An anchor of many prompts proves nothing, because any short question ends right
// after the system prompt.
func (c *comparison) followsEarlierPrompt() bool {
	places, end := c.places, c.sketch.Length
	if first := slices.IndexFunc(places, func(p place) bool { return p.origin == borrowed }); first >= 0 {
		end = places[first].Offset
		places = places[:first]
	}
	if c.sketch.Kind == sketch.Tokens { // the index shows how far the prompts agree, but for a template's last tokens
		end = c.start + sketch.Window
	}
	return slices.ContainsFunc(places, func(p place) bool {
		return p.origin == same && p.earlier.only && p.earlier.length <= end
	})
}

func (p *place) shift() int64 { return int64(p.Offset) - int64(p.earlier.offset) }

func (p *place) isShiftedBy(shift int64) bool { return max(p.shift()-shift, shift-p.shift()) <= slack }

func (p *place) isDisplaced() bool { return p.origin == borrowed && !p.isShiftedBy(0) }

func (c *comparison) markOrigins() {
	c.start = c.sketch.From
	if c.sketch.Kind == sketch.Tokens {
		c.start = min(max(c.start, c.Held*sketch.TokenBytes), c.sketch.Length)
	}
	// Another conversation may have had a place since, so a later place can show that its prefix is the same.
	agrees := false
	for i := range slices.Backward(c.places) {
		p := &c.places[i]
		agrees = agrees || p.Offset < c.start || p.source != 0 && p.shift() == 0 && p.Context == p.earlier.context
		switch {
		case agrees:
			p.origin = same
		case p.source == 0:
			p.origin = fresh
		default:
			p.origin = borrowed
		}
	}
}

// median returns the median of a value over the places that have one, and their number.
func (c *comparison) median(value func(*place) (int64, bool)) (median int64, n int) {
	var values []int64
	for i := range c.places {
		if v, ok := value(&c.places[i]); ok {
			values = append(values, v)
		}
	}
	if len(values) == 0 {
		return 0, 0
	}
	slices.Sort(values)
	return values[len(values)/2], len(values)
}

func (c *comparison) count(fits func(*place) bool) (n int) {
	for i := range c.places {
		if fits(&c.places[i]) {
			n++
		}
	}
	return n
}

// recordedLimit returns the rank up to which the earlier sketches of this text had its anchors.
func (c *comparison) recordedLimit() uint16 {
	limit, n := c.median(func(p *place) (int64, bool) { return int64(p.earlier.limit), p.origin == borrowed })
	if n == 0 {
		return sketch.AllRanks
	}
	return uint16(limit)
}

// markMoved finds the places that belong to a change of the prefix, and returns the way of that change.
func (c *comparison) markMoved() way {
	shift, displaced := c.median(func(p *place) (int64, bool) { return p.shift(), p.isDisplaced() })
	isTogether := func(p *place) bool { return p.isDisplaced() && p.isShiftedBy(shift) }
	isInPlace := func(p *place) bool { return p.origin == borrowed && !p.isDisplaced() }
	together, inPlace := c.count(isTogether), c.count(isInPlace)
	// Text that a conversation repeats within itself also seems to change its order.
	isReordered := displaced > 0 && 3*together <= 2*(inPlace+displaced) && c.isPermuted()
	isShifted := 2*together > displaced
	switch {
	case isReordered:
		c.markSpan((*place).isDisplaced)
	case isShifted:
		c.markSpan(isTogether)
	}
	for i := range c.places {
		if p := &c.places[i]; c.isNearItsPlace(p) {
			p.origin = moved
		}
	}
	switch {
	case isReordered:
		return reordered
	case !isShifted || together <= inPlace:
		return varied
	case shift < 0:
		return shiftedForward
	}
	return shiftedBack
}

// isNearItsPlace reports whether a borrowed place has shifted by little beside the missed text before it. After a text
// of varying length, a system prompt and a history have different shifts, because different prompts had them last.
func (c *comparison) isNearItsPlace(p *place) bool {
	return p.origin == borrowed && max(p.shift(), -p.shift()) <= max(slack, int64(p.Offset-c.start)/depthPerShift)
}

// markSpan marks all as moved from the first place that fits to the last. The fresh places among them are those that
// no sketch had, as in a long reply, or that span two old texts.
func (c *comparison) markSpan(fits func(*place) bool) {
	first, last := len(c.places), 0
	for i := range c.places {
		if fits(&c.places[i]) {
			first = min(first, i)
			last = i
		}
	}
	for i := first; i <= last; i++ {
		c.places[i].origin = moved
	}
}

// isPermuted reports whether most displaced places come from prompts that had them in another order. That holds for
// tools, but not for retrieved documents, which seldom meet twice.
func (c *comparison) isPermuted() bool {
	latest := map[uint32]uint32{} // the earlier offset, by source
	inverted := map[uint32]bool{}
	for _, p := range c.places {
		if p.origin != borrowed {
			continue
		}
		if p.earlier.offset < latest[p.source] {
			inverted[p.source] = true
		}
		latest[p.source] = p.earlier.offset
	}
	// The first anchors of each sketch have many sources, so only those up to the limit vote.
	votes := func(p *place) bool { return p.isDisplaced() && p.Rank <= c.sketch.Limit }
	agreeing := c.count(func(p *place) bool { return votes(p) && inverted[p.source] })
	return len(inverted) > 0 && 3*agreeing >= 2*c.count(votes)
}

// beginsWithNewText reports whether text that no sketch with this limit had stands before the shifted text.
func (c *comparison) beginsWithNewText(limit uint16) bool {
	start := c.start
	if c.sketch.Kind == sketch.Tokens { // a window of the first missed block may span two old texts
		start += c.blockSize * sketch.TokenBytes
	}
	for _, p := range c.places {
		if p.origin == moved && !p.isShiftedBy(0) {
			break
		}
		if p.origin == fresh && p.Rank <= limit && p.Offset >= start {
			return true
		}
	}
	return false
}

// measure returns the bytes of each origin, and those that are too far from any place. The places have all anchors up
// to limit. The change ends where the moved text exceeds the other text by most. All repeated text before that point
// counts as moved, and all after it as borrowed.
func (c *comparison) measure(limit uint16) (bytes [moved + 1]float64, uncovered float64) {
	farthest := reach * sketch.Gap * (sketch.AllRanks + 1) / (float64(limit) + 1)
	from, length := float64(c.start), float64(c.sketch.Length)
	if len(c.places) == 0 {
		bytes[fresh] = min(length-from, 2*farthest)
		return bytes, length - from - bytes[fresh]
	}
	var lead, bestLead, changed float64
	for i, p := range c.places {
		to := length
		if i+1 < len(c.places) {
			to = max(min(border(&p, &c.places[i+1]), length), from)
		}
		offset := float64(p.Offset)
		covered := max(min(to, offset+farthest)-max(from, offset-farthest), 0)
		bytes[p.origin] += covered
		uncovered += to - from - covered
		switch p.origin {
		case moved:
			lead += covered - (to - from - covered)
		case fresh, borrowed:
			lead -= to - from
		}
		if lead > bestLead {
			bestLead = lead
			changed = bytes[moved] + bytes[borrowed]
		}
		from = to
	}
	bytes[borrowed] += bytes[moved] - changed
	bytes[moved] = changed
	return bytes, uncovered
}

// border returns the offset at which the text of one place gives way to that of the next. A window is fresh as soon as
// its last byte is, so old text reaches a window farther than its anchors.
func border(p, next *place) float64 {
	middle := (float64(p.Offset) + float64(next.Offset)) / 2
	if p.origin != fresh && next.origin == fresh {
		return middle + sketch.Window
	}
	return middle
}
