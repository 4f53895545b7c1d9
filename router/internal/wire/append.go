package wire

import (
	"strconv"
	"unicode/utf8"
)

const hexDigits = "0123456789abcdef"

// AppendString appends s as a JSON string. Bytes that are not UTF-8 become U+FFFD.
func AppendString(b []byte, s string) []byte {
	b = append(b, '"')
	start := 0
	for i := 0; i < len(s); {
		c := s[i]
		if isPlain(c) {
			i++
			continue
		}
		if c >= utf8.RuneSelf {
			r, n := utf8.DecodeRuneInString(s[i:])
			if r == utf8.RuneError && n == 1 {
				b = append(append(b, s[start:i]...), "\uFFFD"...)
				start = i + 1
			}
			i += n
			continue
		}
		b = append(b, s[start:i]...)
		switch c {
		case '"', '\\':
			b = append(b, '\\', c)
		case '\n':
			b = append(b, '\\', 'n')
		case '\t':
			b = append(b, '\\', 't')
		case '\r':
			b = append(b, '\\', 'r')
		default:
			b = append(b, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		}
		i++
		start = i
	}
	return append(append(b, s[start:]...), '"')
}

// isPlain reports whether c is ASCII that a JSON string holds without an escape.
func isPlain(c byte) bool {
	if c < 0x20 || c >= utf8.RuneSelf {
		return false
	}
	return c != '"' && c != '\\'
}

// AppendID appends an instance identity: as a number when it is the decimal form of a
// u64, as Dynamo's clients expect, else as a string.
func AppendID(b []byte, id string) []byte {
	if isNumber(id) {
		return append(b, id...)
	}
	return AppendString(b, id)
}

// isNumber reports whether id is the canonical decimal form of a u64.
func isNumber(id string) bool {
	leadingZero := len(id) > 1 && id[0] == '0'
	if id == "" || leadingZero || id[0] == '+' {
		return false
	}
	_, err := strconv.ParseUint(id, 10, 64)
	return err == nil
}

// Comma appends a comma unless b ends in an opening bracket.
func Comma(b []byte) []byte {
	if last := b[len(b)-1]; last != '{' && last != '[' {
		b = append(b, ',')
	}
	return b
}

// AppendKey appends a JSON key with its colon, after a comma if one is due.
func AppendKey(b []byte, key string) []byte { return append(AppendString(Comma(b), key), ':') }

// AppendUint appends a JSON number. Ranks and most scores are short, and strconv would copy their digits from a buffer.
func AppendUint(b []byte, v uint64) []byte {
	digit := func(power uint32) byte { return '0' + byte(uint32(v)/power%10) }
	switch {
	case v < 10:
		return append(b, '0'+byte(v))
	case v < 100:
		return append(b, digit(10), digit(1))
	case v < 1000:
		return append(b, digit(100), digit(10), digit(1))
	case v < 10_000:
		return append(b, digit(1000), digit(100), digit(10), digit(1))
	case v < 100_000:
		return append(b, digit(10_000), digit(1000), digit(100), digit(10), digit(1))
	}
	return strconv.AppendUint(b, v, 10)
}

// AppendUintField appends a key and a number.
func AppendUintField(b []byte, key string, v uint64) []byte {
	return AppendUint(AppendKey(b, key), v)
}

// AppendStringField appends a key and a string.
func AppendStringField(b []byte, key, v string) []byte { return AppendString(AppendKey(b, key), v) }
