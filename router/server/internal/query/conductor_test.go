package query

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

func TestPackedValuesEqualTheLibrarys(t *testing.T) {
	check := func(what string, n uint64, got []byte, encode func(*msgpack.Encoder) error) {
		var want bytes.Buffer
		if err := encode(msgpack.NewEncoder(&want)); err != nil || !bytes.Equal(got, want.Bytes()) {
			t.Errorf("%s of %d: %.8x, want %.8x (%v)", what, n, got, want.Bytes(), err)
		}
	}
	for _, limit := range []uint64{1, 16, 32, 1 << 7, 1 << 8, 1 << 16, 1 << 32} {
		for _, n := range []uint64{limit - 1, limit} {
			check("number", n, packUint(nil, n), func(e *msgpack.Encoder) error { return e.EncodeUint(n) })
			check("decimal", n, packDecimal(nil, uint32(n)), func(e *msgpack.Encoder) error { return e.EncodeString(fmt.Sprint(uint32(n))) })
			if n > 1<<16 {
				continue
			}
			text := strings.Repeat("x", int(n))
			check("string", n, packString(nil, text), func(e *msgpack.Encoder) error { return e.EncodeString(text) })
			check("map", n, packMapHead(nil, int(n)), func(e *msgpack.Encoder) error { return e.EncodeMapLen(int(n)) })
			check("array", n, packArrayHead(nil, int(n)), func(e *msgpack.Encoder) error { return e.EncodeArrayLen(int(n)) })
		}
	}
}
