package wire

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Decoder decodes the messages of one session. It reuses its buffer, so a message that arrived packed is valid
// only until the next call. After a damaged packed frame, it rejects all later packed frames, because they may
// depend on the damaged one. The zero value is ready to use. A Decoder is not safe for concurrent use.
type Decoder struct {
	history          // the packed frames decoded so far
	buf     []uint64 // reused for unpacked frames
	bad     error    // why the first damaged frame was rejected; nil if there was none
}

// keepWords is the largest buffer, in words, that a Decoder keeps for reuse.
const keepWords = 64 << 10

// unpack restores a packed frame. Memory grows only with the restored content, up to MaxFrameWords.
func (d *Decoder) unpack(payload []byte) (indexer.Frame, error) {
	if d.bad != nil {
		return nil, fmt.Errorf("%w: packed frame behind a damaged one: %w", ErrMessage, d.bad)
	}
	r := unpacker{b: payload[1:], window: &d.window}
	f := append(d.buf[:0], 0)
	first := Kind(payload[0]) == kindPacked
	if first {
		r.readWindowSize()
	}
	ops := r.number()
	if first {
		f = r.words(f, frameHeader-1)
	} else {
		slot, partition, ahead := r.number(), r.number(), bits.RotateLeft64(r.number(), indexer.SinceBits)
		h := d.header(slot)
		switch {
		case r.bad:
		case h == nil || partition > 0xffffffff || h.sequence+ahead < ahead:
			d.bad = fmt.Errorf("slot %d has had no frame since the session began, or not with such a header", slot)
			return nil, fmt.Errorf("%w: packed frame: %w", ErrMessage, d.bad)
		default:
			f = append(f, h.group|partition<<32, slot|indexer.FrameVersion<<32, h.incarnation, h.epoch, h.sequence+ahead)
		}
	}
	for range ops {
		if f = r.op(f); r.bad {
			break
		}
	}
	if cap(f) <= keepWords {
		d.buf = f
	}
	if r.bad || len(r.b) > 0 {
		d.bad = fmt.Errorf("%d bytes that break off after %d words, have more behind them, or name blocks that are not in the window", len(payload), len(f))
		return nil, fmt.Errorf("%w: packed frame: %w", ErrMessage, d.bad)
	}
	f[0] = uint64(len(f)) | ops<<32
	d.record(f)
	return f, nil
}

// Peek guesses the group, partition and slot of a packed frame whose slot has had a frame before. It is only a hint:
// the payload is not validated, and payloads before it may still change the slot's group.
func (d *Decoder) Peek(payload []byte) (h indexer.Header, ok bool) {
	if len(payload) == 0 || Kind(payload[0]) != kindPackedNext {
		return h, false
	}
	r := unpacker{b: payload[1:]}
	r.number() // of operations
	slot, partition := r.number(), r.number()
	known := d.header(slot)
	if r.bad || known == nil {
		return h, false
	}
	return indexer.Header{Group: indexer.GroupID(known.group), Partition: indexer.PartitionID(partition), Slot: indexer.Slot(slot)}, true
}

// unpacker parses one packed frame.
type unpacker struct {
	b      []byte  // the remaining input
	window *window // the session's window
	bad    bool    // the input is truncated or invalid; never reset
}

// readWindowSize reads the window size, which must not change within a session.
func (r *unpacker) readWindowSize() {
	if len(r.b) == 0 || r.b[0] < minWindow || r.b[0] > maxWindow || r.window.size != 0 && r.window.size != 1<<r.b[0] {
		r.bad = true
		return
	}
	r.window.size = 1 << r.b[0]
	r.b = r.b[1:]
}

// op decodes the next operation and appends it to f.
func (r *unpacker) op(f indexer.Frame) indexer.Frame {
	head, flags := r.head()
	before, hashes, after := opLayout(head)
	if len(f)+before+hashes+after >= indexer.MaxFrameWords {
		r.bad = true
		return f
	}
	f = append(f, head)
	if flags&noParent != 0 {
		f = append(r.words(f, 1), 0)
	} else {
		f = r.words(f, before)
	}
	switch {
	case flags&isNamed == 0:
		f = r.hashes(f, hashes)
	case hashes == 0:
		r.bad = true
	default:
		again := *r
		f = r.column(f, hashes/2, 0)
		again.bad = r.bad
		*r = again
		f = r.column(f, hashes/2, 1)
	}
	return r.words(f, after)
}

// head decodes an operation's head word and returns it with the packing flags.
func (r *unpacker) head() (head uint64, flags byte) {
	if len(r.b) == 0 {
		r.bad = true
		return 0, 0
	}
	flags = r.b[0]
	r.b = r.b[1:]
	n, rest := uint64(1), uint64(0)
	if flags&isOne == 0 {
		n = r.number()
	}
	if flags&hasRest != 0 {
		rest = r.word()
	}
	store := indexer.OpKind(flags&kindBits) == indexer.OpStore
	if n > 0xffffffff || rest > 0xffffff || flags > 0x7f || flags&(isNamed|noParent) != 0 && !store {
		r.bad = true
	}
	return uint64(flags&kindBits) | rest<<8 | n<<32, flags
}

// column decodes the literals and references of a store of n blocks. It appends the local hashes if which is
// 0, and the engine hashes if it is 1.
func (r *unpacker) column(f indexer.Frame, n, which int) indexer.Frame {
	for !r.bad && n > 0 {
		literal := r.number()
		if literal > uint64(n) || literal > uint64(len(r.b)/(2*word)) {
			r.bad = true
			break
		}
		size := int(literal) * word
		f = appendBytes(f, r.b[which*size:][:size])
		r.b = r.b[2*size:]
		if n -= int(literal); n == 0 {
			break
		}
		distance, blocks, sum := r.number(), r.number(), r.u64()
		if r.bad || !r.window.has(distance, blocks) || blocks > uint64(n) || which == 0 && r.window.digest(distance, blocks) != sum {
			r.bad = true
			break
		}
		f = r.window.appendColumn(f, [2][]uint64{r.window.locals, r.window.engines}[which], distance, blocks)
		n -= int(blocks)
	}
	return f
}

func (r *unpacker) word() (w uint64) {
	if len(r.b) == 0 {
		r.bad = true
		return 0
	}
	mask := r.b[0]
	n := 1 + bits.OnesCount8(mask)
	if len(r.b) < n {
		r.bad, r.b = true, nil
		return 0
	}
	for _, c := range r.b[1:n] {
		r.bad = r.bad || c == 0 // a Packer omits zero bytes
		w |= uint64(c) << (8 * bits.TrailingZeros8(mask))
		mask &= mask - 1
	}
	r.b = r.b[n:]
	return w
}

func (r *unpacker) number() uint64 {
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad, r.b = true, nil
		return 0
	}
	r.b = r.b[n:]
	return v
}

func (r *unpacker) u64() uint64 {
	if len(r.b) < word {
		r.bad, r.b = true, nil
		return 0
	}
	v := le.Uint64(r.b)
	r.b = r.b[word:]
	return v
}

func (r *unpacker) words(dst []uint64, n int) []uint64 {
	for ; n > 0 && !r.bad; n-- {
		dst = append(dst, r.word())
	}
	return dst
}

func (r *unpacker) hashes(dst []uint64, n int) []uint64 {
	if r.bad || len(r.b)/word < n {
		r.bad, r.b = true, nil
		return dst
	}
	dst = appendBytes(dst, r.b[:n*word])
	r.b = r.b[n*word:]
	return dst
}

// appendBytes appends the little-endian words in b to dst.
func appendBytes(dst []uint64, b []byte) []uint64 {
	if !native {
		for ; len(b) > 0; b = b[word:] {
			dst = append(dst, le.Uint64(b))
		}
		return dst
	}
	at := len(dst)
	dst = slices.Grow(dst, len(b)/word)[:at+len(b)/word]
	copy(bytesOf(dst[at:]), b)
	return dst
}
