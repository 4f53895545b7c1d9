package state

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vmihailenco/msgpack/v5"
)

// maxNesting bounds the nesting depth of MessagePack values from peers. It is several times the depth of
// any command.
const maxNesting = 32

// ErrNesting means that a message is nested more deeply than any valid command or response.
var ErrNesting = errors.New("nested too deeply")

// Unmarshal decodes a MessagePack message from a peer. The library skips unknown fields recursively, so a few
// megabytes of nested arrays would overflow the stack. Unmarshal rejects such input first.
func Unmarshal(b []byte, v any) error {
	if err := checkNesting(b); err != nil {
		return err
	}
	return msgpack.Unmarshal(b, v)
}

// checkNesting checks the depth of a value without decoding it. It leaves truncated input to the decoder.
func checkNesting(b []byte) error {
	left := make([]uint64, 1, maxNesting) // number of values still expected at each depth
	left[0] = 1
	for len(left) > 0 && len(b) > 0 {
		top := len(left) - 1
		if left[top] == 0 {
			left = left[:top]
			continue
		}
		left[top]--
		c := b[0]
		b = b[1:]
		skip, inside := uint64(0), uint64(0)
		length := func(bytes int) uint64 { // consumes a big-endian length prefix of that many bytes
			if len(b) < bytes {
				b = nil
				return 0
			}
			var w [8]byte
			copy(w[8-bytes:], b)
			b = b[bytes:]
			return binary.BigEndian.Uint64(w[:])
		}
		switch {
		case c < 0x80 || c >= 0xe0 || c >= 0xc0 && c <= 0xc3: // fixint, nil, false, true
		case c < 0x90:
			inside = 2 * uint64(c&0xf)
		case c < 0xa0:
			inside = uint64(c & 0xf)
		case c < 0xc0:
			skip = uint64(c & 0x1f)
		case c <= 0xc6: // bin
			skip = length(1 << (c - 0xc4))
		case c <= 0xc9: // ext, which has a type byte
			skip = length(1<<(c-0xc7)) + 1
		case c <= 0xcb: // floats
			skip = 4 << (c - 0xca)
		case c <= 0xcf:
			skip = 1 << (c - 0xcc)
		case c <= 0xd3:
			skip = 1 << (c - 0xd0)
		case c <= 0xd8:
			skip = 1<<(c-0xd4) + 1
		case c <= 0xdb: // str
			skip = length(1 << (c - 0xd9))
		case c <= 0xdd:
			inside = length(2 << (c - 0xdc))
		default:
			inside = 2 * length(2<<(c-0xde))
		}
		b = b[min(skip, uint64(len(b))):]
		if inside > 0 {
			if len(left) == maxNesting {
				return fmt.Errorf("message: %w: more than %d levels", ErrNesting, maxNesting)
			}
			left = append(left, inside)
		}
	}
	return nil
}
