package ancestry

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

// Each turn hashes little more than its new blocks, and its whole chain resolves, also while generations end.
func TestHashingResumes(t *testing.T) {
	const size, salt = 4, "tenant"
	for scheme, hashes := range map[Schemes]func([]uint32) []uint64{
		VLLMPickle: func(tokens []uint32) []uint64 {
			return enginehash.AppendPickled(nil, enginehash.DefaultSeed, salt, tokens, size)
		},
		SGLang: func(tokens []uint32) []uint64 {
			hashes, _ := new(enginehash.SGLang).Append(nil, new(enginehash.SaltDigest(salt)), tokens, size)
			return hashes
		},
	} {
		var d Directory
		d.Limit(0)
		rnd := rand.New(rand.NewPCG(1, 2))
		hashed, blocks := 0, 0
		var conversations [3][]uint32
		for turn := range 600 {
			tokens := conversations[turn%3]
			if len(tokens) > 500*size {
				tokens = tokens[:rnd.IntN(100)]
			}
			for range size + rnd.IntN(30*size) {
				tokens = append(tokens, rnd.Uint32N(1000))
			}
			conversations[turn%3] = tokens
			if turn == 300 {
				d.Reset()
			}
			hashed += d.LearnPrompt(Profile{Group: 1, BlockSize: size}, scheme, tokens, "", salt)
			want := hashes(tokens)
			blocks += len(want)
			var c Chain
			if !d.Resolve(Key{NewScope(1, 0, 0), want[len(want)-1]}, &c) || !slices.Equal(c.Engines, want) {
				t.Fatalf("scheme %d, turn %d: %d of %d blocks", scheme, turn, len(c.Engines), len(want))
			}
		}
		if hashed > blocks/4 {
			t.Errorf("scheme %d: %d of %d blocks were hashed", scheme, hashed, blocks)
		}
	}
}
