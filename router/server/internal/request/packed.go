package request

import (
	"encoding/binary"
	"fmt"
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// parsePacked reads a body of type api.PackedQuery into q. The packed integers replace a field of
// their name in the JSON object.
func (b Body) parsePacked(raw []byte, q *Request) (err error) {
	if len(raw) < 4 || uint64(binary.LittleEndian.Uint32(raw)) > uint64(len(raw)-4) {
		return &PackingError{fmt.Sprintf("packed body of %d bytes ends within its JSON object; begin it with the object's length as a little-endian u32", len(raw))}
	}
	end := 4 + int(binary.LittleEndian.Uint32(raw))
	if err := b.parse(wire.NewJSON(raw[4:end]), q); err != nil {
		return err
	}
	q.present |= b.packed
	raw = raw[end:]
	switch first := unsafe.Pointer(unsafe.SliceData(raw)); {
	case b.packed.has(fTokens):
		q.Tokens, err = unpack(q.Tokens, raw)
	case len(raw) > 0 && len(raw)%8 == 0 && uintptr(first)%8 == 0:
		q.hashes[0] = unsafe.Slice((*uint64)(first), len(raw)/8)
		q.InBody = true
	default:
		q.hashes[0], err = unpack(q.hashes[0], raw)
	}
	return err
}

// unpack copies little-endian integers into the memory of dst. Package blockhash refuses to
// start on a big-endian machine.
func unpack[T uint32 | uint64](dst []T, raw []byte) ([]T, error) {
	size := int(unsafe.Sizeof(T(0)))
	if len(raw)%size != 0 {
		return dst, &PackingError{fmt.Sprintf("packed body has %d bytes after its JSON object; this route expects integers of %d bytes each", len(raw), size)}
	}
	dst = slices.Grow(dst[:0], len(raw)/size)[:len(raw)/size]
	copy(unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(dst))), len(raw)), raw)
	return dst, nil
}
