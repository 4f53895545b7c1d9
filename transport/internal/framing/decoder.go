package framing

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"sync"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// envelope is how many bytes a message may have besides MaxFrame, headers included.
	envelope = 1 << 20
	// maxPooled is the largest assembly buffer that is reused.
	maxPooled = 4 << 20
	// growth bounds an assembly buffer, as a multiple of the bytes that have arrived.
	growth = 16
)

// Kind is the type of result of Decoder.Next.
type Kind uint8

// The results of Decoder.Next.
const (
	Incomplete Kind = iota // all input was consumed
	IsMessage
	IsCommand // one frame
)

// Decoder splits the bytes after the greeting into messages and commands. It copies only
// messages that span several inputs, and holds no memory between messages after Release. It is not safe for
// concurrent use.
type Decoder struct {
	// MaxFrame bounds one frame in bytes. A message may be 1 MiB larger.
	MaxFrame int64

	part *partial // assembly state, taken from a pool; nil after Release between messages
}

// OversizeError reports a frame above Decoder.MaxFrame.
type OversizeError struct {
	Size   uint64
	Limit  int64
	Before [][]byte // the earlier frames of its message
}

func (e *OversizeError) Error() string {
	return fmt.Sprintf("a frame of %d bytes exceeds the limit of %d", e.Size, e.Limit)
}

// partial is a message under assembly. It belongs to one Decoder at a time.
type partial struct {
	data  []byte // the frames that are kept, then the current one
	ends  []int  // end offsets in data of the complete frames
	total int64  // announced bytes of the message, headers included

	head    []byte // header of the current frame, as far as it has arrived
	inBody  bool   // head is complete, and the body is being read
	missing int    // body bytes of the current frame that have not arrived
}

var partials = sync.Pool{New: func() any { return new(partial) }}

// Next decodes one message or command from in, and returns how many bytes it consumed. It
// appends up to transport.MaxFrames frames to dst; they are valid until the next call or Release.
// The decoder is unusable after an error.
func (d *Decoder) Next(dst [][]byte, in []byte) (frames [][]byte, kind Kind, n int, err error) {
	if d.part == nil || d.part.empty() {
		if frames, n := d.whole(dst, in); n > 0 {
			return frames, IsMessage, n, nil
		}
		if d.part == nil {
			d.part = partials.Get().(*partial)
		}
	}
	return d.assemble(dst, in)
}

// whole returns the message at the start of in without copying. It returns n = 0 for anything
// but a complete, ordinary message.
func (d *Decoder) whole(dst [][]byte, in []byte) (frames [][]byte, n int) {
	for range transport.MaxFrames {
		if len(in)-n < 2 || in[n]&^(More|Long) != 0 || len(in)-n < headSize(in[n]) {
			break
		}
		flags, size := in[n], frameSize(in[n:])
		n += headSize(flags)
		if size > uint64(len(in)-n) || size > uint64(d.MaxFrame) || int64(n)+int64(size)-envelope > d.MaxFrame {
			break
		}
		end := n + int(size)
		dst, n = append(dst, in[n:end:end]), end
		if flags&More == 0 {
			return dst, n
		}
	}
	return nil, 0
}

// assemble is the slow path of Next. It copies input into d.part until a message or command is complete.
func (d *Decoder) assemble(dst [][]byte, in []byte) (frames [][]byte, kind Kind, n int, err error) {
	p := d.part
	for {
		for !p.inBody {
			if n == len(in) {
				return dst, Incomplete, n, nil
			}
			p.head = append(p.head, in[n])
			n++
			if err := d.checkHead(); err != nil {
				return dst, Incomplete, n, err
			}
		}
		flags, take := p.head[0], min(p.missing, len(in)-n)
		keep := flags&Command != 0 || len(p.ends) < transport.MaxFrames
		if keep {
			p.add(in[n : n+take])
		}
		n += take
		if p.missing -= take; p.missing > 0 {
			return dst, Incomplete, n, nil
		}
		size := frameSize(p.head)
		p.head, p.inBody = p.head[:0], false
		if flags&Command != 0 { // libzmq may send one between the frames of a message
			start := len(p.data) - int(size)
			dst, p.data = append(dst, p.data[start:]), p.data[:start]
			return dst, IsCommand, n, nil
		}
		if keep {
			p.ends = append(p.ends, len(p.data))
		}
		if flags&More == 0 {
			dst = p.appendFrames(dst)
			p.data, p.ends, p.total = p.data[:0], p.ends[:0], 0
			return dst, IsMessage, n, nil
		}
	}
}

// appendFrames appends the complete frames to dst.
func (p *partial) appendFrames(dst [][]byte) [][]byte {
	start := 0
	for _, end := range p.ends {
		dst, start = append(dst, p.data[start:end:end]), end
	}
	return dst
}

// add appends bytes of the current frame. It skips the copy if they were read into the buffer from Space.
func (p *partial) add(b []byte) {
	at := len(p.data)
	p.grow(len(b))
	if p.data = p.data[:at+len(b)]; len(b) > 0 && &b[0] != &p.data[at] {
		copy(p.data[at:], b)
	}
}

// grow ensures capacity for n more bytes. The capacity follows the bytes received, not the announced size.
// It grows in few steps, because each new buffer costs a copy and page faults.
func (p *partial) grow(n int) {
	if have := len(p.data) + n; have > cap(p.data) {
		whole := len(p.data) + p.missing
		size := min(1<<bits.Len(uint(whole-1)), max(maxPooled, whole+whole/4), growth*have)
		p.data = append(make([]byte, 0, size), p.data...)
	}
}

// Assembling reports whether a message has begun and not ended.
func (d *Decoder) Assembling() bool { return d.part != nil && !d.part.empty() }

// Space returns a buffer into which the caller can read the next bytes of an incomplete frame. The buffer ends
// no later than the frame. Next does not copy input that starts there. Space returns nil between frames and
// for frames beyond transport.MaxFrames.
func (d *Decoder) Space() []byte {
	p := d.part
	if p == nil || !p.inBody || len(p.ends) >= transport.MaxFrames {
		return nil
	}
	p.grow(1)
	return p.data[len(p.data):min(cap(p.data), len(p.data)+p.missing)]
}

// checkHead validates the header as far as it has arrived, and sets inBody once it is complete.
func (d *Decoder) checkHead() error {
	p := d.part
	flags := p.head[0]
	if flags&^(More|Long|Command) != 0 || flags&(More|Command) == More|Command {
		return fmt.Errorf("invalid frame flags %#x", flags)
	}
	if len(p.head) < headSize(flags) {
		return nil
	}
	size := frameSize(p.head)
	if size > uint64(d.MaxFrame) {
		return &OversizeError{Size: size, Limit: d.MaxFrame, Before: p.appendFrames(nil)}
	}
	if flags&Command == 0 {
		if p.total += int64(len(p.head)) + int64(size); p.total-envelope > d.MaxFrame || p.total < 0 {
			return fmt.Errorf("a message has not ended after %d bytes; the limit is %d", p.total, d.MaxFrame)
		}
	}
	p.inBody, p.missing = true, int(size)
	return nil
}

// Release returns the assembly buffer to the pool, or drops a large one, unless a message is incomplete.
func (d *Decoder) Release() {
	if p := d.part; p != nil && p.empty() {
		d.part = nil
		if cap(p.data) <= maxPooled {
			partials.Put(p)
		}
	}
}

func (p *partial) empty() bool { return len(p.head) == 0 && p.total == 0 }

func headSize(flags byte) int {
	if flags&Long != 0 {
		return 9
	}
	return 2
}

func frameSize(head []byte) uint64 {
	if head[0]&Long != 0 {
		return binary.BigEndian.Uint64(head[1:])
	}
	return uint64(head[1])
}
