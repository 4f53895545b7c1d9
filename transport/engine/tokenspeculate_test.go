package engine

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
)

// mixedTokens encodes tokens whose widths change in phases. Some phases have bodies that look
// like tags, so that a chain at a wrong offset stays out of step.
func mixedTokens(r *rand.Rand, n int) (b []byte) {
	var phase int
	for k := range n {
		if k == 0 || r.IntN(700) == 0 {
			phase = r.IntN(5)
		}
		switch v := r.Uint32N(128_000) >> (r.IntN(2) * r.IntN(12)); {
		case phase == 0:
			b = append(b, tagU16, tagU16, tagU16)
		case phase == 1 && r.IntN(4) == 0:
			b = append(b, tagU32, tagU32, tagU32, tagU32, tagU32)
		case phase == 2 && r.IntN(200) == 0:
			b = binary.BigEndian.AppendUint64(append(b, 0xcf), uint64(v))
		case v < 128:
			b = append(b, byte(v))
		case v < 256:
			b = append(b, tagU8, byte(v))
		case v < 65_536:
			b = binary.BigEndian.AppendUint16(append(b, tagU16), uint16(v))
		default:
			b = binary.BigEndian.AppendUint32(append(b, tagU32), v)
		}
	}
	return b
}

func FuzzLongTokenLists(f *testing.F) {
	for seed := range uint64(200) {
		f.Add(seed, uint16(700+seed*31), uint16(seed*97), []byte("\xc1\xcd\x05")[:seed%4])
	}
	f.Fuzz(func(t *testing.T, seed uint64, n, at uint16, damage []byte) {
		r := rand.New(rand.NewPCG(seed, 1))
		b := mixedTokens(r, int(n)+r.IntN(2)*2000)
		copy(b[min(int(at), len(b)):], damage)
		b = slices.Clip(b)
		got, want := make([]uint32, n), make([]uint32, n)
		end, valid := 0, true
		for k := 0; k < len(want) && valid; k++ {
			want[k], end, valid = readToken(b, end)
		}
		if next, ok := decodeTokens(got, b, 0); ok != valid || ok && (next != end || !slices.Equal(got, want)) {
			t.Fatalf("decoded to byte %d (valid %v); one by one, to byte %d (valid %v)", next, ok, end, valid)
		}
	})
}
