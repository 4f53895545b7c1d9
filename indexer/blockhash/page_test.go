package blockhash

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeebo/xxh3"
)

func TestPagesAgainstLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		seed, tokens := r.Uint64()>>r.IntN(65), []uint32{0, 1<<32 - 1, r.Uint32(), r.Uint32N(128_000)}
		got := AppendTokens([]uint64{7}, tokens, 1, seed)
		if len(got) != 1+len(tokens) || got[0] != 7 {
			t.Fatalf("appended %x", got)
		}
		for i, token := range tokens {
			if want := xxh3.HashSeed(binary.LittleEndian.AppendUint32(nil, token), seed); got[1+i] != want {
				t.Fatalf("token %d, seed %#x: %#x, want %#x", token, seed, got[1+i], want)
			}
		}
	}
}

func TestSixteensAgainstLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		seed, tokens := r.Uint64()>>r.IntN(65), make([]uint32, r.IntN(70))
		for i := range tokens {
			tokens[i] = r.Uint32() >> r.IntN(33)
		}
		want := []uint64{7}
		for rest := tokens; len(rest) >= 16; rest = rest[16:] {
			want = append(want, xxh3.HashSeed(tokenBytes(rest[:16]), seed))
		}
		if got := AppendTokens([]uint64{7}, tokens, 16, seed); !slices.Equal(got, want) {
			t.Fatalf("tokens %v, seed %#x: %#x, want %#x", tokens, seed, got, want)
		}
	}
}
