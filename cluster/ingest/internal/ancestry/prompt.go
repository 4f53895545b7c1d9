package ancestry

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/engine/enginehash"
)

// Schemes is a bit set of the algorithms with which engines hash blocks.
type Schemes uint8

// The schemes. The seeded ones use Profile.Seed for PYTHONHASHSEED.
const (
	VLLMPickle Schemes = 1 << iota
	VLLMPickleSeeded
	VLLMCBOR
	VLLMCBORSeeded
	SGLang
	SGLangBigram
	Sequence // blockhash.AppendSequence, which Mooncake's event format specifies

	AllSchemes = Sequence<<1 - 1
)

// Profile has the parameters that a worker's hashes depend on, besides the prompt and the scheme.
type Profile struct {
	Group     indexer.GroupID
	BlockSize int
	Seed      string // PYTHONHASHSEED
	Salt      string // the registered salt, which the engine does not know and so does not hash
}

// LearnPrompt adds a prompt's chain under each of the schemes. It returns the number of hashes computed.
func (d *Directory) LearnPrompt(p Profile, schemes Schemes, tokens []uint32, lora, salt string) (hashed int) {
	if salt == "" && p.Salt != "" {
		return 0 // the worker has no unsalted blocks
	}
	loraHash, saltHash := blockhash.Namespace(lora, salt)
	_, registered := blockhash.Namespace("", p.Salt)
	seed := blockhash.NamespaceSeed(lora, salt)
	if salt == p.Salt {
		salt = ""
	}
	c := Chain{Salt: saltHash}
	for c.Scheme = 1; c.Scheme <= Sequence; c.Scheme <<= 1 {
		if schemes&c.Scheme == 0 {
			continue
		}
		content := blockhash.Content{Tokens: tokens, BlockSize: p.BlockSize, Window: p.BlockSize}
		if c.Scheme == SGLangBigram {
			content.Window++
		}
		c.Locals = content.AppendLocals(c.Locals[:0], seed)
		c.Engines = p.appendHashes(c.Engines[:0], c.Scheme, tokens, c.Locals, salt)
		d.addComputed(NewScope(p.Group, loraHash, registered), &c)
		hashed += len(c.Engines)
	}
	return hashed
}

func (p Profile) appendHashes(dst []uint64, scheme Schemes, tokens []uint32, locals []uint64, salt string) []uint64 {
	seed := enginehash.DefaultSeed
	if scheme&(VLLMPickleSeeded|VLLMCBORSeeded) != 0 {
		seed = p.Seed
	}
	switch scheme {
	case VLLMPickle, VLLMPickleSeeded:
		dst = enginehash.AppendPickled(dst, seed, salt, tokens, p.BlockSize)
	case VLLMCBOR, VLLMCBORSeeded:
		var keys [][]enginehash.Key
		if salt != "" {
			keys = [][]enginehash.Key{{enginehash.SaltKey(salt)}}
		}
		v := enginehash.NewVLLM(seed)
		dst, _ = v.Append(dst, v.Root(), tokens, p.BlockSize, keys)
	case SGLang, SGLangBigram:
		var prior *enginehash.Digest
		if salt != "" {
			digest := enginehash.SaltDigest(salt)
			prior = &digest
		}
		s := enginehash.SGLang{Bigram: scheme == SGLangBigram}
		dst, _ = s.Append(dst, prior, tokens, p.BlockSize)
	default:
		dst = blockhash.AppendSequence(dst, locals)
	}
	return dst
}

// IgnoresPrefix reports whether the hash of a non-root block covers only the block's own tokens, as in SGLang
// before November 2025. Such a hash does not identify a chain.
func IgnoresPrefix(hash uint64, tokens []uint32) bool {
	var s enginehash.SGLang
	return enginehash.FoldSGLang(s.Page(nil, tokens)) == hash
}
