package dialect

import (
	"encoding/binary"
	"math"
	"strconv"

	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// These functions append msgpack values in their shortest form.

func packUint(b []byte, n uint64) []byte {
	switch {
	case n <= math.MaxInt8:
		return append(b, byte(n))
	case n <= math.MaxUint8:
		return append(b, msgpcode.Uint8, byte(n))
	case n <= math.MaxUint16:
		return append(b, msgpcode.Uint16, byte(n>>8), byte(n))
	case n <= math.MaxUint32:
		return binary.BigEndian.AppendUint32(append(b, msgpcode.Uint32), uint32(n))
	}
	return binary.BigEndian.AppendUint64(append(b, msgpcode.Uint64), n)
}

func packString(b []byte, s string) []byte {
	switch n := len(s); {
	case n <= int(msgpcode.FixedStrMask):
		b = append(b, msgpcode.FixedStrLow|byte(n))
	case n <= math.MaxUint8:
		b = append(b, msgpcode.Str8, byte(n))
	default:
		b = packLength(b, msgpcode.Str16, msgpcode.Str32, n)
	}
	return append(b, s...)
}

func packStrings(b []byte, list []string) []byte {
	b = packArrayHead(b, len(list))
	for _, s := range list {
		b = packString(b, s)
	}
	return b
}

// packKey is packString for a constant of up to 31 bytes. The compiler inlines it, and copies the text without a call.
func packKey(b []byte, key string) []byte {
	return append(append(b, msgpcode.FixedStrLow|byte(len(key))), key...)
}

// packDecimal appends a number as a string.
func packDecimal(b []byte, n uint32) []byte {
	head := len(b)
	b = strconv.AppendUint(append(b, 0), uint64(n), 10)
	b[head] = msgpcode.FixedStrLow | byte(len(b)-head-1)
	return b
}

func packMapHead(b []byte, n int) []byte {
	if n <= int(msgpcode.FixedMapMask) {
		return append(b, msgpcode.FixedMapLow|byte(n))
	}
	return packLength(b, msgpcode.Map16, msgpcode.Map32, n)
}

func packArrayHead(b []byte, n int) []byte {
	if n <= int(msgpcode.FixedArrayMask) {
		return append(b, msgpcode.FixedArrayLow|byte(n))
	}
	return packLength(b, msgpcode.Array16, msgpcode.Array32, n)
}

func packLength(b []byte, code16, code32 byte, n int) []byte {
	if n <= math.MaxUint16 {
		return binary.BigEndian.AppendUint16(append(b, code16), uint16(n))
	}
	return binary.BigEndian.AppendUint32(append(b, code32), uint32(n))
}
