package wire

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"strconv"
)

// kernelPause is how many bytes the portable code reads before a vector kernel is tried, at the
// start of an array and after the kernel has stopped. It is at least the 8 bytes that a kernel
// may read before its position.
const kernelPause = 128

// Tokens implements Value. Where the vector kernel does not apply, a fast path reads up to seven digits with one
// eight-byte load. Everything else (longer numbers, unusual white space, the last bytes of the text, errors) falls
// back to element, which implements the full grammar.
func (j *JSON) Tokens(dst []uint32) ([]uint32, error) {
	if done, err := j.beginArray(); done || err != nil {
		return dst, err
	}
	base := len(dst)
	data := j.data
	pos := j.pos
	for resume := pos + kernelPause; ; {
		if pos >= resume && useKernels {
			n, next := tokenKernel(dst[len(dst):cap(dst)], data, pos)
			dst = dst[:len(dst)+n]
			pos = next
			resume = next + kernelPause
		}
		if pos+9 <= len(data) {
			v, n := leadingDigits(binary.LittleEndian.Uint64(data[pos:]))
			// With 1 to 7 digits and no leading zero, v is a complete number if a separator follows.
			if uint(n-1) < 7 && (n == 1 || data[pos] != '0') {
				next := data[pos+n]
				if next == ',' {
					dst = append(dst, v)
					pos += n + 1
					if data[pos] == ' ' { // in range, because pos+9 <= len held before the step and n <= 7
						pos++
					}
					continue
				}
				if next == ']' {
					j.pos = pos + n
					dst = append(dst, v)
					return dst, j.endArray()
				}
			}
		}
		j.pos = pos
		v, err := j.element(math.MaxUint32, false, len(dst)-base)
		if err != nil {
			return dst, err
		}
		dst = append(dst, uint32(v))
		more, err := j.nextElement()
		if !more {
			return dst, err
		}
		pos = j.pos
	}
}

// leadingDigits returns the value and the number of the decimal digits at the start of eight bytes of text,
// loaded little-endian. The value is valid only for n < 8.
func leadingDigits(text uint64) (value uint32, n int) {
	x := text ^ 0x3030303030303030 // digits become 0..9
	other := ((x + 0x7676767676767676) | x) & 0x8080808080808080
	n = bits.TrailingZeros64(other) / 8
	if n == 0 || n == 8 {
		return 0, n
	}
	// The shift puts zeros in front of the first digit and drops the rest of the text.
	return uint32(eightDigits(x << ((8 - n) * 8))), n
}

// Hashes implements Value. Elements that the kernel and fullHash decline fall back to element.
func (j *JSON) Hashes(dst []uint64) ([]uint64, error) {
	if done, err := j.beginArray(); done || err != nil {
		return dst, err
	}
	base := len(dst)
	for resume := j.pos + kernelPause; ; {
		data := j.data
		pos := j.pos
		for pos+hashText <= len(data) {
			if pos >= resume && useKernels {
				n, next := hashKernel(dst[len(dst):cap(dst)], data, pos)
				dst = dst[:len(dst)+n]
				pos = next
				resume = next + kernelPause
				continue
			}
			v, n := fullHash((*[hashText]byte)(data[pos:]))
			if n == 0 {
				break
			}
			dst = append(dst, v)
			pos += n
		}
		j.pos = pos
		v, err := j.element(math.MaxUint64, true, len(dst)-base)
		if err != nil {
			return dst, err
		}
		dst = append(dst, v)
		if more, err := j.nextElement(); !more {
			return dst, err
		}
	}
}

// hashText is how many bytes fullHash may read: a sign, three words and a space.
const hashText = 26

var powersOfTen = [8]uint64{1, 10, 100, 1000, 10000}

// fullHash reads a number of 17 to 20 digits, which 99.9 % of hashes are, with its comma and an
// optional space. It returns the length of all that, or 0 for any other text. Signs and lengths
// are random, so they are handled without branches.
func fullHash(text *[hashText]byte) (value uint64, length int) {
	var negative uint64
	if text[0] == '-' {
		negative = 1
	}
	digits := text[negative&1:]
	const (
		zeros = 0x3030303030303030
		sixes = 0x7676767676767676
		tops  = 0x8080808080808080
	)
	a := binary.LittleEndian.Uint64(digits) ^ zeros
	b := binary.LittleEndian.Uint64(digits[8:]) ^ zeros
	c := binary.LittleEndian.Uint64(digits[16:]) ^ zeros
	n := bits.TrailingZeros64((c+sixes|c)&tops) / 8
	if (a+sixes|a|(b+sixes)|b)&tops != 0 || byte(a) == 0 { // fewer than 16 digits, or a leading zero
		return 0, 0
	}
	if uint(n-1) > 3 || digits[16+n] != ',' { // not 1 to 4 further digits and a comma
		return 0, 0
	}
	over, value := bits.Mul64(eightDigits(a)*1e8+eightDigits(b), powersOfTen[n&7])
	value, carry := bits.Add64(value, eightDigits(c<<((8-n)*8&63)), 0)
	if over|carry|negative&((value-1)>>63) != 0 {
		return 0, 0
	}
	length = int(negative) + 17 + n
	if digits[17+n] == ' ' {
		length++
	}
	return (value ^ -negative) + negative, length
}

// eightDigits is the value of eight bytes of 0 to 9, the most significant in the lowest byte.
func eightDigits(x uint64) uint64 {
	x = (x * (10<<8 + 1) >> 8) & 0x00ff00ff00ff00ff
	x = (x * (100<<16 + 1) >> 16) & 0x0000ffff0000ffff
	return x * (10000<<32 + 1) >> 32
}

// element reads element i of an integer array. signed allows negative values down to
// -2^63, bit-cast.
func (j *JSON) element(limit uint64, signed bool, i int) (uint64, error) {
	if j.peek() == 0 && j.pos >= len(j.data) {
		return 0, j.unexpected("a value")
	}
	start := j.pos
	text, integer, err := j.number("an integer")
	if err != nil {
		err.(*Error).Index = i
		return 0, err
	}
	if integer && text[0] != '-' {
		if v, perr := strconv.ParseUint(string(text), 10, 64); perr == nil && v <= limit {
			return v, nil
		}
	} else if integer {
		if v, perr := strconv.ParseInt(string(text), 10, 64); perr == nil && signed && string(text) != "-0" {
			return uint64(v), nil
		}
	}
	want := "an integer from 0 to " + strconv.FormatUint(limit, 10)
	if signed {
		want = "an integer from -2^63 to 2^64-1"
	}
	e := j.shape(start, fmt.Sprintf("invalid value: number `%s`, expected %s", clip(text), want))
	e.Index = i
	return 0, e
}

// beginArray consumes the opening bracket. done means that the array is empty and has been consumed entirely.
func (j *JSON) beginArray() (done bool, err error) {
	if err := j.expect('[', "an array of integers"); err != nil {
		return false, err
	}
	if err := j.enter(); err != nil {
		return false, err
	}
	if j.peek() == ']' {
		return true, j.endArray()
	}
	return false, nil
}

func (j *JSON) endArray() error {
	j.pos++
	j.depth--
	return nil
}

// nextElement consumes the comma or bracket after an element. more is false at the end of the array or on an
// error.
func (j *JSON) nextElement() (more bool, err error) {
	switch j.peek() {
	case ',':
		j.pos++
		j.peek()
		return true, nil
	case ']':
		return false, j.endArray()
	}
	return false, j.unexpected("`,` or `]`")
}

// Skip implements Value.
func (j *JSON) Skip() error {
	switch c := j.peek(); {
	case c == '"':
		_, err := j.skipString()
		return err
	case c == '{':
		return j.Object(func([]byte) error { return j.Skip() })
	case c == '[':
		return j.skipArray()
	case c == '-' || c >= '0' && c <= '9':
		_, _, err := j.number("")
		return err
	case c == 't':
		return j.literal("true")
	case c == 'f':
		return j.literal("false")
	case c == 'n':
		return j.literal("null")
	}
	return j.unexpected("a value")
}

func (j *JSON) skipArray() error {
	if done, err := j.beginArray(); done || err != nil {
		return err
	}
	for {
		if err := j.Skip(); err != nil {
			return err
		}
		if more, err := j.nextElement(); !more {
			return err
		}
	}
}

func (j *JSON) literal(word string) error {
	if len(j.data)-j.pos < len(word) || string(j.data[j.pos:j.pos+len(word)]) != word {
		return j.unexpected("`" + word + "`")
	}
	j.pos += len(word)
	return nil
}

// ParseTokens decodes a text that is one JSON array of token IDs. On long prompts it is several times faster
// than encoding/json.
func ParseTokens(text []byte) ([]uint32, error) {
	var tokens []uint32
	if commas := bytes.Count(text, []byte{','}); commas > 0 {
		tokens = make([]uint32, 0, min(commas, len(text)/2)+1)
	}
	v := NewJSON(text)
	tokens, err := v.Tokens(tokens)
	if err != nil {
		return nil, err
	}
	return tokens, v.End()
}

// Array implements Value.
func (j *JSON) Array(element func() error) error {
	if j.peek() != '[' {
		return j.expect('[', "an array")
	}
	done, err := j.beginArray()
	for more := !done; more && err == nil; {
		if err = element(); err == nil {
			more, err = j.nextElement()
		}
	}
	return err
}
