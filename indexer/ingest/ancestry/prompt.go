package ancestry

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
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

	AllSchemes  = Sequence<<1 - 1
	VLLMSchemes = VLLMPickle | VLLMPickleSeeded | VLLMCBOR | VLLMCBORSeeded
)

// Profile has the parameters that a worker's hashes depend on, besides the prompt and the scheme.
type Profile struct {
	Group     indexer.GroupID
	BlockSize int
	Seed      string // PYTHONHASHSEED
	Salt      string // the registered salt, which the engine does not know and so does not hash
	Continued bool   // the chains are kept ready for LearnContinuation
	Pooled    bool   // the hashes are those of a pool's keys, which SGLang salts differently
}

// LearnPrompt hashes a queried prompt as an engine would, under each of the schemes, and adds the resulting chains. The
// engine's scheme is unknown until one of those chains resolves an orphan. It returns the number of hashes computed.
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
		scope := NewScope(p.Group, loraHash, registered)
		if c.Scheme&resumable != 0 && !p.Continued {
			hashed += d.learnResumed(p, scope, &c, tokens, salt)
			continue
		}
		d.addComputed(scope, nil, &c, p.hash(&c, nil, tokens, salt))
		hashed += len(c.Engines)
	}
	return hashed
}

// LearnContinuation hashes tokens that follow the block parent, and adds their blocks. The prompt must have no adapter.
// vLLM's next hash covers the parent's whole digest, of which events have only 64 bits. LearnContinuation therefore
// does nothing unless the directory has computed the parent under a scheme of vLLM with p.Continued, which keeps the
// digests.
func (d *Directory) LearnContinuation(p Profile, parent uint64, tokens []uint32) {
	_, registered := blockhash.Namespace("", p.Salt)
	k := Key{NewScope(p.Group, 0, registered), parent}
	d.mu.RLock()
	above, computed := d.computed.get(k)
	digest, kept := d.digests.get(k)
	d.mu.RUnlock()
	if !computed || !kept || above.scheme&VLLMSchemes == 0 {
		return
	}
	content := blockhash.Content{Tokens: tokens, BlockSize: p.BlockSize, Window: p.BlockSize}
	c := Chain{Salt: above.salt, Scheme: above.scheme, Locals: content.AppendLocals(nil, blockhash.Seed+above.salt)}
	d.addComputed(k.Scope, &parent, &c, p.hash(&c, &digest, tokens, ""))
}

// hash computes the engine hashes of tokens under c.Scheme, and stores them in c.Engines. For a resumable scheme,
// hashing continues below the digest parent unless that is nil, and the result has the digest of each block.
func (p Profile) hash(c *Chain, parent *enginehash.Digest, tokens []uint32, salt string) (digests []enginehash.Digest) {
	c.Engines = c.Engines[:0]
	switch c.Scheme {
	case Sequence:
		c.Engines = blockhash.AppendSequence(c.Engines, c.Locals)
	case SGLang, SGLangBigram:
		prior := parent
		if salt != "" {
			digest := enginehash.SaltDigest(salt)
			if p.Pooled {
				digest = enginehash.StorageSaltDigest(salt)
			}
			prior = &digest
		}
		if c.Scheme == SGLang {
			return p.hashSGLang(c, prior, tokens)
		}
		s := enginehash.SGLang{Bigram: true}
		c.Engines, _ = s.Append(c.Engines, prior, tokens, p.BlockSize)
	default:
		digest, next := p.vllm(c.Scheme)
		if parent != nil {
			digest = *parent
		}
		digests = make([]enginehash.Digest, 0, len(c.Locals))
		for i := range c.Locals {
			digest = next(&digest, tokens[i*p.BlockSize:][:p.BlockSize], salt)
			salt = ""
			c.Engines = append(c.Engines, enginehash.FoldVLLM(digest))
			digests = append(digests, digest)
		}
	}
	return digests
}

// vllm returns the digest that a scheme of vLLM uses as the parent of first blocks, and the function that hashes a
// block.
func (p Profile) vllm(scheme Schemes) (root enginehash.Digest, next func(*enginehash.Digest, []uint32, string) enginehash.Digest) {
	seed := enginehash.DefaultSeed
	if scheme&(VLLMPickleSeeded|VLLMCBORSeeded) != 0 {
		seed = p.Seed
	}
	if scheme&(VLLMPickle|VLLMPickleSeeded) != 0 {
		var pickled enginehash.Pickled
		return pickled.Root(seed), pickled.Block
	}
	v := enginehash.NewVLLM(seed)
	return v.Root(), func(parent *enginehash.Digest, tokens []uint32, salt string) enginehash.Digest {
		var keys []enginehash.Key
		if salt != "" {
			keys = []enginehash.Key{enginehash.SaltKey(salt)}
		}
		return v.Block(parent, tokens, keys)
	}
}

// IgnoresPrefix reports whether the hash of a non-root block covers only the block's own tokens, as in SGLang
// before November 2025. Such a hash does not identify a chain.
func IgnoresPrefix(hash uint64, tokens []uint32) bool {
	var s enginehash.SGLang
	return enginehash.FoldSGLang(s.Page(nil, tokens)) == hash
}
