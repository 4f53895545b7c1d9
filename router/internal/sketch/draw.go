package sketch

import (
	"hash/crc32"
	"math"
	"slices"
	"unsafe"

	"github.com/zeebo/xxh3"
)

// TokenPrompt is a prompt with the hashes of its whole blocks.
type TokenPrompt struct {
	Tokens    []uint32
	Hashes    []uint64
	BlockSize int
	Seed      uint64 // of the adapter and the salt
}

// Sketch returns the anchors from the token from on. The first anchors from the token first on are all kept.
func (p *TokenPrompt) Sketch(from, first int) Sketch {
	tokens := p.Tokens[:min(len(p.Tokens), len(p.Hashes)*p.BlockSize)]
	data := unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(tokens))), len(tokens)*TokenBytes)
	from = min(from*TokenBytes, len(data))
	d := newDrawing(Tokens, from, len(data), p.Seed)
	d.first = first * TokenBytes
	d.search(data[from:], from, TokenBytes)

	// The block hashes spare a pass over the earlier tokens, and also cover their images.
	blockBytes := p.BlockSize * TokenBytes
	var chain uint64
	chained := 0
	for i := range d.Anchors {
		a := &d.Anchors[i]
		for block := int(a.Offset) / blockBytes; chained < block; chained++ {
			chain = 3*chain + p.Hashes[chained]
		}
		a.Context = uint16(xxh3.HashSeed(data[chained*blockBytes:a.Offset], chain))
	}
	return d.Sketch
}

const (
	// contextBytes is how much of the earlier texts an anchor's context covers. A later change shows in the anchor's
	// offset, or else in the block hashes.
	contextBytes = 64 << 10
	// maxTexts bounds the texts of one request. Beyond it, the oldest are dropped.
	maxTexts = 2048
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Texts collects the texts of a chat in their order, and shares their memory. The zero value is empty.
type Texts struct {
	long     []text // those that can have an anchor
	length   int
	checksum uint32
}

type text struct {
	value    string
	offset   int
	checksum uint32 // of the texts before it
}

// bytesOf returns memory that must not be changed.
func bytesOf(s string) []byte { return unsafe.Slice(unsafe.StringData(s), len(s)) }

// Add appends a text.
func (t *Texts) Add(value string) {
	if len(value) >= Window {
		if len(t.long) == maxTexts {
			t.long = slices.Delete(t.long, 0, maxTexts/2)
		}
		t.long = append(t.long, text{value, t.length, t.checksum})
	}
	if left := contextBytes - t.length; left > 0 {
		t.checksum = crc32.Update(t.checksum, castagnoli, bytesOf(value[:min(left, len(value))]))
	}
	t.length += len(value)
}

// Sketch returns the anchors of the texts that begin at the offset from or later. kind is Text or NextTurn.
func (t *Texts) Sketch(kind Kind, from int, seed uint64) Sketch {
	d := newDrawing(kind, min(from, t.length), t.length, seed)
	for _, text := range t.long {
		if text.offset >= from {
			d.search(bytesOf(text.value), text.offset, 1)
		}
	}
	rest := d.Anchors
	for _, text := range t.long {
		checksum, summed := text.checksum, 0
		for ; len(rest) > 0 && int(rest[0].Offset) < text.offset+len(text.value); rest = rest[1:] {
			end := int(rest[0].Offset) - text.offset
			checksum = crc32.Update(checksum, castagnoli, bytesOf(text.value[summed:end]))
			summed = end
			rest[0].Context = uint16(checksum)
		}
	}
	return d.Sketch
}

// drawing is a sketch whose anchors are being collected.
type drawing struct {
	Sketch
	seed      uint64
	first     int // the offset from which firstAnchors are kept
	firstLeft int
	firstEnd  int // the end of the last of those
}

func newDrawing(kind Kind, from, length int, seed uint64) drawing {
	expected := max((length-from)/Gap, 1)
	return drawing{
		Sketch: Sketch{
			Kind:    kind,
			Limit:   uint16(min(AllRanks*usualAnchors/expected, AllRanks)),
			From:    uint32(from),
			Length:  uint32(length),
			Anchors: make([]Anchor, 0, min(2*expected, maxAnchors)),
		},
		seed:      seed,
		first:     from,
		firstLeft: firstAnchors,
	}
}

// search adds the anchors of data, which stands at an offset of the prompt. Anchors lie at multiples of step. They do
// not overlap, so that no content costs more than a hash per window.
func (d *drawing) search(data []byte, offset, step int) {
	for at := nextAnchor(data, 0, step); at+Window <= len(data); at = nextAnchor(data, at+Window, step) {
		hash := xxh3.HashSeed(data[at:at+Window], d.seed)
		a := Anchor{Offset: uint32(offset + at), Hash: uint32(hash), Rank: uint16(hash >> 48)}
		if d.firstLeft > 0 && offset+at >= d.first {
			d.firstLeft--
			d.firstEnd = offset + at + Window
		}
		if len(d.Anchors) == maxAnchors && d.keeps(a) { // the text repeats an anchor of a low rank
			d.Limit /= 2
			d.Anchors = slices.DeleteFunc(d.Anchors, func(a Anchor) bool { return !d.keeps(a) })
		}
		if len(d.Anchors) < maxAnchors && d.keeps(a) {
			d.Anchors = append(d.Anchors, a)
		}
	}
}

func (d *drawing) keeps(a Anchor) bool {
	return a.Rank <= d.Limit || d.first <= int(a.Offset) && int(a.Offset) < d.firstEnd
}

// nextAnchor returns the first offset from at on whose eight bytes select it, or one that leaves less than a window.
// It tests four offsets in each round, without bounds checks, because it reads every sketched byte.
func nextAnchor(data []byte, at, step int) int {
	const odd = -0x61c8864680b583eb // spreads the bytes over the product's high bits
	least := math.MaxInt64 - int64(step)*(math.MaxUint64/(Gap-Window))
	base := unsafe.Pointer(unsafe.SliceData(data))
	selects := func(at int) bool { return *(*int64)(unsafe.Add(base, at))*odd > least }
	for ; at+Window <= len(data); at += 4 * step {
		switch {
		case selects(at):
			return at
		case selects(at + step):
			return at + step
		case selects(at + 2*step):
			return at + 2*step
		case selects(at + 3*step):
			return at + 3*step
		}
	}
	return at
}
