package ancestry

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

// A pool is always healing, so prompts are hashed for as long as one is registered. Most prompts continue an earlier
// one. The directory therefore keeps a digest every resumeStride blocks, and hashing resumes at the last kept digest of
// the prompt's prefix.

const (
	// resumeStride is the number of blocks between two kept digests.
	resumeStride = 32
	// resumable has the schemes whose state is one digest, and that are worth resuming.
	resumable = VLLMSchemes | SGLang
)

// resumePoint is the state of hashing after a block.
type resumePoint struct {
	digest enginehash.Digest
	hash   uint64
	born   uint64 // the generation of Directory.computed that has the block's oldest ancestor
}

// learnResumed hashes a prompt from its last resume point on, and adds those blocks. It always adds the last block, so
// that the prompt appears in Tips. c has the prompt's local hashes. The result is the number of hashes computed.
func (d *Directory) learnResumed(p Profile, scope Scope, c *Chain, tokens []uint32, salt string) (hashed int) {
	sequence := blockhash.AppendSequence(nil, c.Locals)
	algorithm := xxh3.HashStringSeed(p.Seed, uint64(c.Scheme))
	if p.Pooled && salt != "" {
		algorithm = ^algorithm
	}
	keyAt := func(blocks int) Key { return Key{scope, sequence[blocks-1] ^ algorithm} }
	from, start := d.findResumePoint(len(sequence), keyAt)

	rest := Chain{Salt: c.Salt, Scheme: c.Scheme, Locals: c.Locals[from:]}
	var parent *uint64
	var prior *enginehash.Digest
	if from > 0 {
		parent = &start.hash
		prior = &start.digest
		salt = "" // only the first block has it
	}
	digests := p.hash(&rest, prior, tokens[from*p.BlockSize:], salt)
	d.addComputed(scope, parent, &rest, nil)

	d.mu.Lock()
	defer d.mu.Unlock()
	for i := resumeStride - 1; i < len(digests); i += resumeStride {
		d.resumePoints.put(keyAt(from+i+1), resumePoint{digests[i], rest.Engines[i], start.born}, 2*d.generation()/resumeStride)
	}
	return len(rest.Engines)
}

// findResumePoint returns the number of leading blocks that need no hashing, and the state after them. The number is
// less than blocks. A point is used only if the blocks before it will stay in the directory for at least half a
// generation. If there is no such point, the number is 0, and the state has only the current generation.
func (d *Directory) findResumePoint(blocks int, keyAt func(blocks int) Key) (int, resumePoint) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	now := d.computed.generations
	for at := (blocks - 1) / resumeStride * resumeStride; at > 0; at -= resumeStride {
		point, ok := d.resumePoints.get(keyAt(at))
		if ok && (point.born == now || point.born+1 == now && len(d.computed.young) < d.generation()/2) {
			return at, point
		}
	}
	return 0, resumePoint{born: now}
}

// hashSGLang is Profile.hash for pages without look-ahead.
func (p Profile) hashSGLang(c *Chain, prior *enginehash.Digest, tokens []uint32) (digests []enginehash.Digest) {
	var s enginehash.SGLang
	digests = make([]enginehash.Digest, 0, len(c.Locals))
	for page := range slices.Chunk(tokens[:len(c.Locals)*p.BlockSize], p.BlockSize) {
		digests = append(digests, s.Page(prior, page))
		prior = &digests[len(digests)-1]
		c.Engines = append(c.Engines, enginehash.FoldSGLang(*prior))
	}
	return digests
}
