package wire

import (
	"encoding/binary"
	"fmt"
	"math"
	"strconv"
	"unicode/utf8"

	"github.com/tinylib/msgp/msgp"
)

// Msgpack parses a msgpack body with package msgp. Strings may be str or bin. Extension types can only be skipped. It belongs to
// one goroutine.
type Msgpack struct {
	data  []byte
	pos   int // offset of the next byte
	depth int // open arrays and maps
}

var _ Value = (*Msgpack)(nil)

// NewMsgpack returns a parser at the beginning of data, which must not change while the parser is in use.
func NewMsgpack(data []byte) *Msgpack { return &Msgpack{data: data} }

// head is a whole scalar value, or the header of an array or map.
type head struct {
	kind   msgp.Type // IntType only for negative integers
	bits   uint64    // of an integer, in two's complement
	bytes  []byte    // of a string or binary; part of the body
	length uint32    // of an array or map
}

func (h head) isInteger() bool { return h.kind == msgp.UintType || h.kind == msgp.IntType }

func (h head) isString() bool { return h.kind == msgp.StrType || h.kind == msgp.BinType }

// String describes a head in an error.
func (h head) String() string {
	switch h.kind {
	case msgp.IntType:
		return fmt.Sprintf("integer %d", int64(h.bits))
	case msgp.UintType:
		return fmt.Sprintf("integer %d", h.bits)
	case msgp.BoolType:
		return "boolean"
	case msgp.Float32Type, msgp.Float64Type:
		return "float"
	case msgp.StrType:
		return "string"
	case msgp.BinType:
		return "binary"
	case msgp.NilType, msgp.ArrayType, msgp.MapType:
		return h.kind.String()
	}
	return "extension"
}

// head consumes the next head. It checks the length of an array or map against the remaining bytes, so callers may
// loop by that length. An element takes at least one byte, and a pair two.
func (m *Msgpack) head() (h head, err error) {
	rest := m.data[m.pos:]
	if len(rest) == 0 {
		return h, m.syntax(m.pos, "unexpected end of the body")
	}
	least := uint64(0)
	h.kind = msgp.NextType(rest)
	switch h.kind {
	case msgp.InvalidType:
		return h, m.syntax(m.pos, fmt.Sprintf("byte 0x%02x begins no value", rest[0]))
	case msgp.UintType:
		h.bits, rest, err = msgp.ReadUint64Bytes(rest)
	case msgp.IntType:
		var n int64
		n, rest, err = msgp.ReadInt64Bytes(rest)
		h.bits = uint64(n)
		if n >= 0 {
			h.kind = msgp.UintType
		}
	case msgp.StrType:
		h.bytes, rest, err = msgp.ReadStringZC(rest)
	case msgp.BinType:
		h.bytes, rest, err = msgp.ReadBytesZC(rest)
	case msgp.ArrayType:
		h.length, rest, err = msgp.ReadArrayHeaderBytes(rest)
		least = uint64(h.length)
	case msgp.MapType:
		h.length, rest, err = msgp.ReadMapHeaderBytes(rest)
		least = 2 * uint64(h.length)
	default:
		rest, err = msgp.Skip(rest)
	}
	if err != nil { // the type is right, so only bytes can be missing
		return h, m.syntax(m.pos, "unexpected end of the body")
	}
	m.moveTo(rest)
	if least > uint64(len(rest)) {
		return h, m.syntax(m.pos, fmt.Sprintf("%s of length %d in %d bytes", h, h.length, len(rest)))
	}
	return h, nil
}

// moveTo sets the position to the beginning of rest, which is a suffix of the body.
func (m *Msgpack) moveTo(rest []byte) { m.pos = len(m.data) - len(rest) }

// Mark implements Value.
func (m *Msgpack) Mark() Mark { return Mark{m.pos, m.depth} }

// Reset implements Value.
func (m *Msgpack) Reset(k Mark) {
	m.pos = k.pos
	m.depth = k.depth
}

// Object implements Value.
func (m *Msgpack) Object(field func(key []byte) error) error {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return err
	}
	if h.kind != msgp.MapType {
		return m.mistyped(start, h, "a map")
	}
	if err := m.enter(); err != nil {
		return err
	}
	for range h.length {
		start = m.pos
		k, err := m.head()
		if err != nil {
			return err
		}
		if !k.isString() {
			return m.mistyped(start, k, "a string as key")
		}
		if err := field(k.bytes); err != nil {
			return err
		}
	}
	m.depth--
	return nil
}

// Array implements Value.
func (m *Msgpack) Array(element func() error) error {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return err
	}
	if h.kind != msgp.ArrayType {
		return m.mistyped(start, h, "an array")
	}
	if err := m.enter(); err != nil {
		return err
	}
	for range h.length {
		if err := element(); err != nil {
			return err
		}
	}
	m.depth--
	return nil
}

// Null implements Value.
func (m *Msgpack) Null() bool {
	if msgp.IsNil(m.data[m.pos:]) {
		m.pos++
		return true
	}
	return false
}

// String implements Value.
func (m *Msgpack) String() (string, error) {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return "", err
	}
	if !h.isString() {
		return "", m.mistyped(start, h, "a string")
	}
	if !utf8.Valid(h.bytes) {
		return "", m.syntax(start, "string is not UTF-8")
	}
	return string(h.bytes), nil
}

// Uint implements Value.
func (m *Msgpack) Uint(limit uint64) (uint64, error) {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return 0, err
	}
	if h.kind != msgp.UintType || h.bits > limit {
		return 0, h.outOfRange(m.mistyped(start, h, "an integer from 0 to "+strconv.FormatUint(limit, 10)))
	}
	return h.bits, nil
}

// Int implements Value.
func (m *Msgpack) Int() (int64, error) {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return 0, err
	}
	if !h.isInteger() || h.kind == msgp.UintType && h.bits > math.MaxInt64 {
		return 0, m.mistyped(start, h, "a 64-bit integer")
	}
	return int64(h.bits), nil
}

// Bool implements Value.
func (m *Msgpack) Bool() (bool, error) {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return false, err
	}
	if h.kind != msgp.BoolType {
		return false, m.mistyped(start, h, "a boolean")
	}
	value, _, err := msgp.ReadBoolBytes(m.data[start:])
	return value, err
}

// ID implements Value.
func (m *Msgpack) ID() (string, error) {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return "", err
	}
	if h.kind == msgp.UintType {
		return strconv.FormatUint(h.bits, 10), nil
	}
	if !h.isString() {
		return "", m.mistyped(start, h, "a string or an integer from 0 to 2^64-1")
	}
	m.pos = start
	return m.String()
}

// Tokens implements Value. A bin holds little-endian 32-bit integers, which must not be negative.
func (m *Msgpack) Tokens(dst []uint32) ([]uint32, error) {
	start := m.pos
	h, err := m.head()
	switch {
	case err != nil:
		return dst, err
	case h.kind == msgp.BinType:
		return m.binaryTokens(dst, start, h.bytes)
	case h.kind != msgp.ArrayType:
		return dst, m.mistyped(start, h, "an array of integers")
	}
	rest := m.data[m.pos:]
	for i := range int(h.length) {
		v, next, err := msgp.ReadUint64Bytes(rest)
		if err != nil || v > math.MaxUint32 {
			m.moveTo(rest)
			return dst, m.invalidElement(start, i, "an integer from 0 to 4294967295")
		}
		dst = append(dst, uint32(v))
		rest = next
	}
	m.moveTo(rest)
	return dst, nil
}

// invalidElement describes the value at the position, which is element i of the array at start.
func (m *Msgpack) invalidElement(start, i int, want string) error {
	e, err := m.head()
	if err != nil {
		return err
	}
	return e.outOfRange(m.element(start, i, "invalid value: "+e.String()+", expected "+want))
}

func (m *Msgpack) binaryTokens(dst []uint32, start int, b []byte) ([]uint32, error) {
	if len(b)%4 != 0 {
		return dst, m.shape(start, fmt.Sprintf("binary of %d bytes is not a whole number of 32-bit integers", len(b)))
	}
	for i := 0; i < len(b); i += 4 {
		v := binary.LittleEndian.Uint32(b[i:])
		if v > math.MaxInt32 {
			return dst, m.element(start, i/4, fmt.Sprintf("invalid value: %d, expected an integer from 0 to 2147483647", int32(v)))
		}
		dst = append(dst, v)
	}
	return dst, nil
}

// Hashes implements Value.
func (m *Msgpack) Hashes(dst []uint64) ([]uint64, error) {
	start := m.pos
	h, err := m.head()
	if err != nil {
		return dst, err
	}
	if h.kind != msgp.ArrayType {
		return dst, m.mistyped(start, h, "an array of integers")
	}
	rest := m.data[m.pos:]
	for i := range int(h.length) {
		v, next, err := readHash(rest)
		if err != nil {
			m.moveTo(rest)
			return dst, m.invalidElement(start, i, "an integer from -2^63 to 2^64-1")
		}
		dst = append(dst, v)
		rest = next
	}
	m.moveTo(rest)
	return dst, nil
}

// readHash reads any 64-bit integer, in two's complement.
func readHash(b []byte) (hash uint64, rest []byte, err error) {
	if msgp.NextType(b) == msgp.IntType {
		n, rest, err := msgp.ReadInt64Bytes(b)
		return uint64(n), rest, err
	}
	return msgp.ReadUint64Bytes(b)
}

// Skip implements Value. Unlike msgp.Skip, it keeps to MaxDepth.
func (m *Msgpack) Skip() error {
	h, err := m.head()
	if err != nil {
		return err
	}
	n := int(h.length)
	switch h.kind {
	case msgp.MapType:
		n *= 2
	case msgp.ArrayType:
	default:
		return nil
	}
	if err := m.enter(); err != nil {
		return err
	}
	for range n {
		if err := m.Skip(); err != nil {
			return err
		}
	}
	m.depth--
	return nil
}

// End implements Value.
func (m *Msgpack) End() error {
	if m.pos < len(m.data) {
		return m.syntax(m.pos, "trailing bytes")
	}
	return nil
}

func (m *Msgpack) enter() error {
	m.depth++
	if m.depth > MaxDepth {
		return m.syntax(m.pos, "recursion limit exceeded")
	}
	return nil
}

func (m *Msgpack) mistyped(pos int, h head, want string) error {
	return m.shape(pos, fmt.Sprintf("invalid type: %s, expected %s", h, want))
}

func (m *Msgpack) element(pos, i int, text string) *Error {
	e := m.shape(pos, text)
	e.Index = i
	return e
}

func (m *Msgpack) syntax(pos int, text string) *Error {
	return &Error{Text: text, Index: -1, At: fmt.Sprintf("byte %d", pos)}
}

func (m *Msgpack) shape(pos int, text string) *Error {
	e := m.syntax(pos, text)
	e.Shape = true
	return e
}

// outOfRange sets Error.Range if the rejected value is an integer.
func (h head) outOfRange(err error) error {
	if e, ok := err.(*Error); ok {
		e.Range = h.isInteger()
	}
	return err
}
