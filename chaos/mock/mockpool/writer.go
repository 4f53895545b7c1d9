package mockpool

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

// Writer names the objects of an engine as vLLM 0.36 or SGLang 1.0.1 does.
type Writer struct {
	Model     string // as in the keys, with a prefix or tag
	Tenant    string // "" = default
	Ranks     int    // tensor-parallel
	BlockSize int
	SGLang    bool
	Suffix    string // that SGLang appends to the model; "" = that of bfloat16 pages
	Salt      string // of the prompts
}

// Blocks returns the keys of each complete block of a prompt, by rank.
func (w Writer) Blocks(tokens []uint32) (blocks [][]string) {
	var vllm enginehash.Pickled
	var sglang enginehash.SGLang
	var prior *enginehash.Digest
	digest := vllm.Root(enginehash.DefaultSeed)
	salt := w.Salt
	if salt != "" {
		prior = new(enginehash.StorageSaltDigest(salt))
	}
	name := InTenant(w.Tenant, w.Model)
	if w.SGLang {
		name += cmp.Or(w.Suffix, "-dtype_bfloat16")
	}
	for at := 0; at+w.BlockSize <= len(tokens); at += w.BlockSize {
		block := tokens[at : at+w.BlockSize]
		if w.SGLang {
			digest = sglang.Page(prior, block)
			prior = new(digest)
		} else {
			digest = vllm.Block(&digest, block, salt)
			salt = ""
		}
		var keys []string
		for rank := range w.Ranks {
			if w.SGLang {
				keys = append(keys, fmt.Sprintf("%s_%x_%d_k", name, digest, rank), fmt.Sprintf("%s_%x_%d_v", name, digest, rank))
			} else {
				keys = append(keys, fmt.Sprintf("%s@tp_rank:%d@pcp0@dcp0@layers:0-1@group:0@%x", name, rank, digest))
			}
		}
		blocks = append(blocks, keys)
	}
	return blocks
}

// Keys returns all keys of a prompt.
func (w Writer) Keys(tokens []uint32) []string { return slices.Concat(w.Blocks(tokens)...) }

// Lookup returns the leading blocks of a prompt that the engine could load.
func (w Writer) Lookup(m *Master, tokens []uint32) int {
	blocks := w.Blocks(tokens)
	if missing := slices.IndexFunc(blocks, func(keys []string) bool { return !m.Has(keys...) }); missing >= 0 {
		return missing
	}
	return len(blocks)
}
