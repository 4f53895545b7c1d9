package dynamo

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/tinylib/msgp/msgp"
)

// ErrFormat is wrapped by every error about bytes that are not in Dynamo's format.
var ErrFormat = errors.New("not in Dynamo's format")

func malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrFormat, fmt.Sprintf(format, args...))
}

// reader consumes msgpack values. After the first error it is empty and returns zero values.
type reader struct {
	rest []byte
	err  error
}

func (r *reader) fail(err error) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %w", ErrFormat, err)
	}
	r.rest = nil
}

func (r *reader) advance(rest []byte, err error) {
	r.rest = rest
	if err != nil {
		r.fail(err)
	}
}

// count checks the length of a container against the remaining bytes, so that callers may allocate by it.
func (r *reader) count(n uint32, rest []byte, err error) int {
	if err == nil && uint64(n) > uint64(len(rest)) {
		err = msgp.ErrShortBytes
	}
	r.advance(rest, err)
	if err != nil {
		return 0
	}
	return int(n)
}

func (r *reader) array() int { return r.count(msgp.ReadArrayHeaderBytes(r.rest)) }

// fields yields the keys of a map. The caller consumes each value.
func (r *reader) fields(yield func(key []byte) bool) {
	for n := r.count(msgp.ReadMapHeaderBytes(r.rest)); n > 0 && r.err == nil; n-- {
		if !yield(r.text()) {
			return
		}
	}
}

func (r *reader) text() []byte {
	v, rest, err := msgp.ReadStringZC(r.rest)
	r.advance(rest, err)
	return v
}

func (r *reader) bytes() []byte {
	v, rest, err := msgp.ReadBytesZC(r.rest)
	r.advance(rest, err)
	return v
}

func (r *reader) uint() uint64 {
	v, rest, err := msgp.ReadUint64Bytes(r.rest)
	r.advance(rest, err)
	return v
}

func (r *reader) bool() bool {
	v, rest, err := msgp.ReadBoolBytes(r.rest)
	r.advance(rest, err)
	return v
}

// uints appends an array of integers to dst.
func (r *reader) uints(dst []uint64) []uint64 { return r.firstUints(dst, math.MaxInt) }

// firstUints consumes an array of integers, and appends at most limit of them to dst.
func (r *reader) firstUints(dst []uint64, limit int) []uint64 {
	const uint64Tag = 0xcf // of nearly every hash
	all := r.array()
	n := min(all, limit)
	dst = slices.Grow(dst, min(n, len(r.rest)/9))
	for i := 0; i < n && r.err == nil; {
		b := r.rest
		for ; i+4 <= n && len(b) >= 36 && b[0] == uint64Tag && b[9] == uint64Tag && b[18] == uint64Tag && b[27] == uint64Tag; i, b = i+4, b[36:] {
			dst = append(dst, binary.BigEndian.Uint64(b[1:9]), binary.BigEndian.Uint64(b[10:18]), binary.BigEndian.Uint64(b[19:27]), binary.BigEndian.Uint64(b[28:36]))
		}
		for ; i < n && len(b) >= 9 && b[0] == uint64Tag; i, b = i+1, b[9:] {
			dst = append(dst, binary.BigEndian.Uint64(b[1:]))
		}
		if r.rest = b; i < n {
			dst, i = append(dst, r.uint()), i+1
		}
	}
	for ; n < all && r.err == nil; n++ {
		r.uint()
	}
	return dst
}

// null consumes a nil, if that is the next value.
func (r *reader) null() bool {
	is := msgp.IsNil(r.rest)
	if is {
		r.rest = r.rest[1:]
	}
	return is
}

func (r *reader) is(t msgp.Type) bool { return msgp.NextType(r.rest) == t }

// skip consumes one value and returns its bytes. It does not recurse, so nesting costs no stack.
func (r *reader) skip() []byte {
	from := r.rest
	for open := 1; open > 0 && r.err == nil; open-- {
		switch msgp.NextType(r.rest) {
		case msgp.MapType:
			open += 2 * r.count(msgp.ReadMapHeaderBytes(r.rest))
		case msgp.ArrayType:
			open += r.array()
		default:
			r.advance(msgp.Skip(r.rest))
		}
	}
	return from[:len(from)-len(r.rest)]
}
