package wire

import (
	"encoding/binary"
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// Frames of engine batches are sent packed: the encoding omits what the receiver knows from earlier frames of
// the session. uv is a Uvarint of encoding/binary.
//
//	first frame  kind 8: u8 | window: u8 | operations: uv | 5 packed words of the header | { operation } ...
//	later frame  kind 9: u8 | operations: uv | slot: uv | partition: uv | ahead: uv | { operation } ...
//
//	ahead        the sequence minus the slot's previous one, rotated right by indexer.SinceBits;
//	             for most frames, this is the number of batches between them
//
//	packed word  mask of the nonzero bytes, lowest first: u8 | those bytes
//
//	operation    head | its other words, packed | and for a store:
//	             n local and n engine hashes of 8 bytes, or { literal } ... | 2 packed words of a note, if any
//	head         kind (3 bits) and flags: u8 | n: uv | tier, kind of parent and mark: packed word
//	             0x08  the hashes are encoded as literals and references
//	             0x10  n is 1 and is omitted
//	             0x20  the packed word is present; otherwise it is 0
//	             0x40  the store's last word, its parent, is 0 and is omitted
//
//	literal      blocks: uv | their local hashes, then their engine hashes | a reference, if blocks remain
//	reference    distance: uv | blocks: uv | digest of their hashes: u64
//
// Kind 9 is used if the history has an earlier frame of the slot with the same group, incarnation and epoch.
//
// A reference names blocks in the window, which holds the session's most recent blocks. Its distance counts
// back from the end of the previous frame. The window byte is the binary logarithm of the window's size in
// blocks. The sender compares complete hashes, so a reference always stands for exactly the blocks that it
// replaces. The digest serves only to detect that the receiver's window differs from the sender's.
//
// An invalid frame is packed like any other if its words can be split into operations. Otherwise it is sent
// as a plain Frame message and does not enter the history.

// Flags of an operation's head.
const (
	kindBits = 0x07
	isNamed  = 0x08
	isOne    = 0x10
	hasRest  = 0x20
	noParent = 0x40
)

// Packer packs the frames of one link session. It is not safe for concurrent use, and each frame must be
// either sent or discarded before the next one is packed:
//
//	payload := p.AppendFrame(dst, f)
//	if the link accepted payload as the session's next packed frame { p.Sent() }
type Packer struct {
	history               // the frames confirmed by Sent
	finder  finder        // index over history.window
	frame   indexer.Frame // the frame that awaits Sent; nil if there is none or it was not packed
	named   int           // number of blocks that the latest frame sends by reference
}

// NewPacker returns a Packer for a new session. The window takes about the given number of bytes, clamped to
// between 16 KiB and 4 MiB. The receiver needs the same amount.
func NewPacker(bytes int) *Packer {
	n := min(max(bits.Len(uint(bytes/16)), minWindow+1), maxWindow+1) - 1
	p := &Packer{finder: finder{places: make([]uint32, 1<<n/4)}}
	p.window.size = 1 << n
	return p
}

// AppendFrame appends a packed message that decodes to the same frame as the output of the function
// AppendFrame. For a valid frame, it takes at most the frame's size plus one word. f must not change
// before Sent is called.
func (p *Packer) AppendFrame(dst []byte, f indexer.Frame) []byte {
	p.frame, p.named = nil, 0
	if out, ok := p.appendPacked(dst, f); ok {
		p.frame = f
		return out
	}
	p.named = 0
	return AppendFrame(dst, f)
}

func (p *Packer) appendPacked(dst []byte, f indexer.Frame) ([]byte, bool) {
	if len(f) < frameHeader || int(uint32(f[0])) != len(f) || f[2]>>32 != indexer.FrameVersion {
		return nil, false
	}
	dst = p.appendHeader(dst, f)
	ops := 0
	for rest := f[frameHeader:]; len(rest) > 0; ops++ {
		before, hashes, after := opLayout(rest[0])
		before++
		if len(rest) < before+hashes+after || rest[0]&0xff > kindBits {
			return nil, false
		}
		dst = p.appendOp(dst, rest[:before], rest[before:before+hashes])
		dst = packWords(dst, rest[before+hashes:before+hashes+after])
		rest = rest[before+hashes+after:]
	}
	return dst, ops == f.NumOps()
}

// Sent records that the latest payload is the session's next packed frame, and adds it to the history.
func (p *Packer) Sent() {
	if p.frame == nil {
		return
	}
	number := p.window.end
	for _, engines := range stores(p.frame) {
		p.finder.insert(number, engines)
		number += uint64(len(engines))
	}
	p.record(p.frame)
	p.frame = nil
}

// Named returns the number of blocks that the latest frame sends as references instead of hashes.
func (p *Packer) Named() int { return p.named }

func (p *Packer) appendHeader(dst []byte, f indexer.Frame) []byte {
	ops, slot := uint64(f.NumOps()), f[2]&0xffffffff
	if h := p.header(slot); h != nil && h.group == f[1]&0xffffffff && h.incarnation == f[3] && h.epoch == f[4] && h.sequence <= f[5] {
		return appendNumbers(append(dst, byte(kindPackedNext)), ops, slot, f[1]>>32, bits.RotateLeft64(f[5]-h.sequence, -indexer.SinceBits))
	}
	dst = append(dst, byte(kindPacked), byte(bits.Len64(p.window.size)-1))
	return packWords(appendNumbers(dst, ops), f[1:frameHeader])
}

// appendOp appends an operation's head, words and hashes, but not its note.
func (p *Packer) appendOp(dst []byte, words, hashes []uint64) []byte {
	locals, engines := hashes[:len(hashes)/2], hashes[len(hashes)/2:]
	m := p.finder.find(&p.window, locals, engines, 0)
	if m.n == 0 {
		return appendWords(appendPlain(dst, words, 0), hashes)
	}
	dst = appendPlain(dst, words, isNamed)
	for at := 0; at < len(locals); m = p.finder.find(&p.window, locals, engines, at) {
		end := m.from
		if m.n == 0 {
			end = len(locals)
		}
		dst = appendNumbers(dst, uint64(end-at))
		dst = appendWords(appendWords(dst, locals[at:end]), engines[at:end])
		if m.n > 0 {
			dst = le.AppendUint64(appendNumbers(dst, m.distance, m.n), p.window.digest(m.distance, m.n))
			p.named += int(m.n)
		}
		at = end + int(m.n)
	}
	return dst
}

// appendPlain appends an operation without its hashes.
func appendPlain(dst []byte, words []uint64, flags byte) []byte {
	head := words[0]
	n, rest := head>>32, head>>8&0xffffff
	if n == 1 {
		flags |= isOne
	}
	if rest != 0 {
		flags |= hasRest
	}
	if indexer.OpKind(head) == indexer.OpStore && words[2] == 0 {
		flags |= noParent
		words = words[:2]
	}
	dst = append(dst, byte(head)|flags)
	if n != 1 {
		dst = binary.AppendUvarint(dst, n)
	}
	if rest != 0 {
		dst = packWords(dst, []uint64{rest})
	}
	return packWords(dst, words[1:])
}

// opLayout returns the layout of an operation after its head word: the number of words before the hashes, of
// hashes, and of words after them. All except the hashes are sent as packed words.
func opLayout(head uint64) (before, hashes, after int) {
	n := int(head >> 32)
	switch indexer.OpKind(head) {
	case indexer.OpStore:
		if head>>24&noteMark != 0 {
			after = 2
		}
		return 2, 2 * n, after
	case indexer.OpClaim, indexer.OpDrop:
		return n, 0, 0
	}
	return 0, 0, 0
}

// noteMark is the bit in a store's mark that indicates a note; see indexer.Frame.
const noteMark = 2

func packWords(dst []byte, list []uint64) []byte {
	for _, w := range list {
		at, mask := len(dst), byte(0)
		dst = append(dst, 0)
		for w := w; w != 0; {
			i := bits.TrailingZeros64(w) / 8
			mask |= 1 << i
			dst = append(dst, byte(w>>(8*i)))
			w &^= 0xff << (8 * i)
		}
		dst[at] = mask
	}
	return dst
}

func appendNumbers(dst []byte, list ...uint64) []byte {
	for _, v := range list {
		dst = binary.AppendUvarint(dst, v)
	}
	return dst
}
