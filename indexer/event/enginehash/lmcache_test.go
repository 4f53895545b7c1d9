package enginehash

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// The hashes are those of CPython 3.11, pickle, cbor2 and xxhash, over LMCache 0.5.6's tuple.
func TestChunkHashes(t *testing.T) {
	tokens := []uint32{0, 255, 256, 65535, 65536, 1<<31 - 1, 1 << 31, 1<<32 - 1}
	var chunk Chunk
	for algorithm, hashes := range map[ChunkAlgorithm][]uint64{
		ChunkBuiltin:    {0xf8ab66a6dece96f0, 0xc1884f04fec169ae, 0x33b579172a940c8c, 0x954478053c8b0ed9, 0x394aa6e65d559bf5, 0x1fcf0c31f98e451d, 0xe6579211a766ba66},
		ChunkSHA256CBOR: {0xe88ffaed633472a3, 0x48a1777ab1754e77, 0xe6afad7e08a77c5e, 0xada7a1e3940a9176, 0x7933ca217d0feee3, 0x3de18917bba264c2, 0x8a14ddf84bfa17a},
		ChunkSHA256:     {0x92be43a40458f185, 0xcb831597f465089e, 0xe6f322f16085557, 0x73c6bbec689862df, 0x3a3c85ab09cb0ce5, 0x5f26a98b5277ee17, 0x6230037935c55429},
		ChunkXXHashCBOR: {0x7aa6054ed3ae0d51, 0x5b8104a526964d9b, 0x2cc8bcb448c5782a, 0x8a63de937efd7911, 0x3dc11cb36f8c3948, 0xf1fc1b0cd04e1749, 0xeb49d161dfd032b8},
		ChunkXXHash:     {0xf9240fb9fcab96a1, 0x9ae5cce94a176439, 0x1f12fd67716633c2, 0x670b7e93731be281, 0x30ac001c48793450, 0xd2a2054841e74d96, 0x3b1a101d5fa5ae97},
	} {
		parents := []uint64{7, 300, 70000, 1 << 31, 1 << 39, 1<<63 - 1, 1<<64 - 1}
		if algorithm == ChunkBuiltin {
			parents[6] = 1<<63 + 5 // its hashes are signed
		}
		chunk.Reset(algorithm, tokens)
		for i, parent := range parents {
			if got := chunk.Below(parent); got != hashes[i] {
				t.Errorf("algorithm %d, parent %#x: %#x, want %#x", algorithm, parent, got, hashes[i])
			}
		}
	}
}

func TestBuiltinParentsInvertsTheHash(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var chunk Chunk
	for range 2000 {
		tokens := make([]uint32, 1+rng.IntN(20))
		for i := range tokens {
			tokens[i] = rng.Uint32()
		}
		chunk.Reset(ChunkBuiltin, tokens)
		parent := rng.Uint64()
		if parents := slices.Collect(BuiltinParents(chunk.Below(parent), tokens)); !slices.Contains(parents, parent) || len(parents) > 5 {
			t.Fatalf("parents %#x, want at most five with %#x", parents, parent)
		}
		hash := rng.Uint64()
		for p := range BuiltinParents(hash, tokens) {
			if chunk.Below(p) != hash {
				t.Fatalf("the parent %#x does not reproduce %#x", p, hash)
			}
		}
	}
}
