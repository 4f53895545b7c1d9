package state

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

// Input that is nested deeply enough to overflow the library's stack is rejected with an error.
func TestNestingIsBounded(t *testing.T) {
	for name, item := range map[string][]byte{"lists": {0x91}, "maps": {0x81, 0xa1, 'x'}, "long lists": {0xdd, 0, 0, 0, 1}, "long maps": {0xdf, 0, 0, 0, 1, 1}} {
		b := append([]byte{0x81, 0xa1, 'x'}, bytes.Repeat(item, 6<<20/len(item))...)
		if _, err := DecodeCommand(b); !errors.Is(err, ErrNesting) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// checkNesting skips exactly one value of any type, so it detects deep nesting that follows the value.
func TestNestingCheckParsesEveryType(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 3))
	var value func(depth int) any
	value = func(depth int) any {
		switch n := rng.IntN(12); {
		case n == 0 && depth < 8:
			out := make([]any, rng.IntN(20))
			for i := range out {
				out[i] = value(depth + 1)
			}
			return out
		case n == 1 && depth < 8:
			out := map[string]any{}
			for range rng.IntN(20) {
				out[strings.Repeat("k", rng.IntN(300))] = value(depth + 1)
			}
			return out
		case n == 2:
			return strings.Repeat("t", rng.IntN(1<<rng.IntN(18)))
		case n == 3:
			return make([]byte, rng.IntN(1<<rng.IntN(18)))
		case n == 4:
			return rng.Float64()
		case n == 5:
			return float32(1.5)
		case n == 6:
			return rng.IntN(2) == 0
		case n == 7:
			return nil
		case n == 8:
			return -rng.Int64N(1 << rng.IntN(62))
		}
		return rng.Uint64() >> rng.IntN(64)
	}
	deep := bytes.Repeat([]byte{0x91}, 2*maxNesting)
	for range 3000 {
		raw, err := msgpack.Marshal(value(0))
		if err != nil {
			t.Fatal(err)
		}
		if err := checkNesting(raw); err != nil {
			t.Fatalf("%v: %x", err, raw[:min(len(raw), 100)])
		}
		if err := checkNesting(append(append([]byte{0x92}, raw...), deep...)); !errors.Is(err, ErrNesting) {
			t.Fatalf("what follows is not seen: %x", raw[:min(len(raw), 100)])
		}
	}
}
