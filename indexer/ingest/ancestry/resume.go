package ancestry

import (
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

// A pool needs the chains of prompts for as long as it is registered, and most prompts continue an earlier one.
// Hashing therefore resumes at the last digest that was kept of the same prefix.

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
	born   uint64 // the generation of Directory.computed that has the oldest block above it
}

// learnResumed adds the blocks of a prompt that the directory lacks, and at least the last one. c has the prompt's local
// hashes. It returns the number of hashes computed.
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

// findResumePoint returns the most leading blocks, short of all, whose chain will stay in the directory for half a
// generation. Without any, the point has only the current generation.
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
