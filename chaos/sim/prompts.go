package sim

import (
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/shard"
)

// Dimensions of the prompt set. It is small, so that engines share prefixes.
const (
	blockTokens    = 2
	families       = 4
	branches       = 2
	numPrompts     = families * branches
	promptBlocks   = 8
	sharedBlocks   = 3
	maxMarkerTries = 1 << 14
)

// prompt is a prompt or a marker, as tokens, local hashes and engine hashes.
type prompt struct {
	tokens  []uint32
	locals  []uint64
	engines []uint64 // hashes that an engine gives to its blocks
	anchor  uint64   // of a marker
}

func newPrompt(tokens []uint32) *prompt {
	p := &prompt{tokens: tokens, locals: model.LocalHashes(tokens, blockTokens, "", "")}
	h := uint64(0x9e3779b97f4a7c15)
	for _, b := range p.locals {
		h = (h ^ b) * 0xff51afd7ed558ccd
		h ^= h >> 33
		p.engines = append(p.engines, h)
	}
	return p
}

// alias is the first block of p under another engine hash, as with a salt that queries do not see:
// two names for one position (rule N6).
func (p *prompt) alias() *prompt {
	return &prompt{tokens: p.tokens[:blockTokens], locals: p.locals[:1], engines: []uint64{^p.engines[0]}}
}

// prompts makes the prompts. Those of a family share their first blocks.
func prompts() []*prompt {
	var out []*prompt
	for family := range families {
		for branch := range branches {
			var tokens []uint32
			for b := range promptBlocks {
				for k := range blockTokens {
					tok := uint32(family+1)<<20 | uint32(b*blockTokens+k)
					if b >= sharedBlocks {
						tok |= uint32(branch+1) << 13
					}
					tokens = append(tokens, tok)
				}
			}
			out = append(out, newPrompt(tokens))
		}
	}
	return out
}

// marker returns a new one-block prompt that falls into the given partition of a group. It advances
// *number, which makes the engine's markers distinct.
func marker(l shard.Layout, group uint32, engine int, partition uint32, number *uint32) *prompt {
	for range maxMarkerTries {
		*number++
		p := newPrompt([]uint32{1<<31 | *number, uint32(engine)})
		if l.Partition(group, p.locals[0]) == partition {
			return p
		}
	}
	panic("no marker found")
}

// sibling returns the other prompt of p's family.
func (w *world) sibling(p *prompt) *prompt {
	for i, q := range w.prompts {
		if q == p {
			return w.prompts[i^1]
		}
	}
	return nil
}
