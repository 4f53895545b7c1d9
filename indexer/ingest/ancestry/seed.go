package ancestry

import (
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

// commonSeeds are tried on every witness, however long it is.
var commonSeeds = []string{enginehash.DefaultSeed, "0", "42", "1", "123", "1234", "12345", "123456", "1337"}

// Witness can test a guess at vLLM's PYTHONHASHSEED. It has the tokens of a text prompt without an adapter, and some of
// the engine's hashes. If hashing the tokens with a seed produces one of those hashes, the seed is right.
type Witness struct {
	Tokens    []uint32
	Salt      string
	BlockSize int
	Hashes    map[uint64]bool
}

// FindSeed returns the seed under which the tokens produce one of the witness's hashes. It tries the likely seeds and
// the common ones, and then counts up from 2 while it has computed fewer than limit hashes. A match of 64 bits is
// proof.
func (w Witness) FindSeed(likely []string, limit int) (seed string, ok bool) {
	const algorithms = 2
	perSeed := algorithms * (1 + len(w.Tokens)/w.BlockSize)
	seeds := slices.Concat(likely, commonSeeds)
	for n := 2; len(seeds)*perSeed < limit; n++ {
		seeds = append(seeds, strconv.Itoa(n))
	}
	for _, seed := range seeds {
		if seed != "" && (w.matches(seed, VLLMPickleSeeded) || w.matches(seed, VLLMCBORSeeded)) {
			return seed, true
		}
	}
	return "", false
}

func (w Witness) matches(seed string, scheme Schemes) bool {
	digest, next := Profile{Seed: seed}.vllm(scheme)
	salt := w.Salt
	for rest := w.Tokens; len(rest) >= w.BlockSize; rest = rest[w.BlockSize:] {
		digest = next(&digest, rest[:w.BlockSize], salt)
		if w.Hashes[enginehash.FoldVLLM(digest)] {
			return true
		}
		salt = "" // only the first block has it
	}
	return false
}
