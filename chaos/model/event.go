package model

import (
	"encoding/binary"

	"github.com/zeebo/xxh3"
)

// Kind is the type of an event.
type Kind uint8

// The kinds of event.
const (
	Stored  Kind = 1 + iota
	Removed      // named blocks in one tier
	Cleared      // everything of the holder, in one tier or in all
)

// Tiers, in the order of the walk. They equal the index's tiers, but are declared here so that the oracle
// imports no code under test.
const (
	Device = iota
	Host
	Disk
	External
	NumTiers = 4
	AllTiers = 0xff // only for Cleared
)

// Event is one event of one holder.
type Event struct {
	Kind    Kind
	Tier    int
	Engines []uint64 // hashes stored or removed

	// Stored only.

	HasParent bool
	Parent    uint64
	// Locals are the local hashes of the blocks. If nil they are computed from
	// Tokens, BlockSize of them for each block, under the namespace of the event.
	Locals    []uint64
	Tokens    []uint32
	BlockSize int
	// Lora and Salt select the namespace. An empty value inherits the parent's, or means none at a root.
	Lora, Salt string
	// Placeholder marks a store that carries only hashes. It adds the tier to blocks that are already
	// claimed or orphaned.
	Placeholder bool
}

// namespace determines the seed of a block's local hash.
type namespace struct{ lora, salt string }

// under returns n with its empty fields inherited from the parent's namespace p.
func (n namespace) under(p namespace) namespace {
	if n.lora == "" {
		n.lora = p.lora
	}
	if n.salt == "" {
		n.salt = p.salt
	}
	return n
}

// seed is 1337 + XXH3(lora, 0) + XXH3(salt, 1), an empty name counting as absent.
func (n namespace) seed() uint64 {
	seed := uint64(1337)
	if n.lora != "" {
		seed += xxh3.HashStringSeed(n.lora, 0)
	}
	if n.salt != "" {
		seed += xxh3.HashStringSeed(n.salt, 1)
	}
	return seed
}

// LocalHashes returns the local hashes of the complete blocks of a prompt: XXH3 of
// each block's tokens as little-endian u32, with the namespace's seed.
func LocalHashes(tokens []uint32, blockSize int, lora, salt string) []uint64 {
	if blockSize <= 0 {
		return nil
	}
	seed := namespace{lora, salt}.seed()
	var out []uint64
	for ; len(tokens) >= blockSize; tokens = tokens[blockSize:] {
		out = append(out, blockHash(tokens[:blockSize], seed))
	}
	return out
}

func blockHash(tokens []uint32, seed uint64) uint64 {
	raw := make([]byte, 0, 4*len(tokens))
	for _, t := range tokens {
		raw = binary.LittleEndian.AppendUint32(raw, t)
	}
	return xxh3.HashSeed(raw, seed)
}

// block is one block of a store. Its path may not be known yet.
type block struct {
	engine uint64
	local  uint64 // valid if tokens is nil
	tokens []uint32
	named  namespace // as given in the event, before inheritance
}

func (e *Event) block(i int) block {
	b := block{engine: e.Engines[i], named: namespace{e.Lora, e.Salt}}
	if e.Locals != nil {
		b.local = e.Locals[i]
	} else {
		b.tokens = e.Tokens[i*e.BlockSize : (i+1)*e.BlockSize]
	}
	return b
}

// localIn returns the block's local hash in its final namespace n.
func (b *block) localIn(n namespace) uint64 {
	if b.tokens == nil {
		return b.local
	}
	return blockHash(b.tokens, n.seed())
}
