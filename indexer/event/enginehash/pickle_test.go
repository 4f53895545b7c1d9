package enginehash

import (
	"strings"
	"testing"
)

// The hashes are those of CPython 3.11's pickle and of cbor2, over vLLM 0.35's tuple.
func TestPickledAndTaggedHashes(t *testing.T) {
	tokens := []uint32{0, 255, 256, 65535, 65536, 1<<31 - 1, 1 << 31, 1<<32 - 1}
	for _, c := range []struct {
		seed, salt    string
		size          int
		pickled, cbor uint64
	}{
		{DefaultSeed, "", 4, 0xb3a59dbb175bd0a6, 0xeb60ccfcd65821e2},
		{"0", "s", 4, 0x3e9e3d4b2a89ab5e, 0xc25d517ab1296feb},
		{"0", strings.Repeat("x", 300), 2, 0x59d333117a7ca4b3, 0xeb8c77fd7084107e},
		{"42", "", 1, 0xac4b055a23e25b99, 0xc2fc76a48a474644},
	} {
		last := len(tokens)/c.size - 1
		if got := AppendPickled(nil, c.seed, c.salt, tokens, c.size)[last]; got != c.pickled {
			t.Errorf("pickle, seed %q, block size %d: %#x, want %#x", c.seed, c.size, got, c.pickled)
		}
		var keys [][]Key
		if c.salt != "" {
			keys = [][]Key{{SaltKey(c.salt)}}
		}
		v := NewVLLM(c.seed)
		if got, _ := v.Append(nil, v.Root(), tokens, c.size, keys); got[last] != c.cbor {
			t.Errorf("CBOR, seed %q, block size %d: %#x, want %#x", c.seed, c.size, got[last], c.cbor)
		}
	}
}
