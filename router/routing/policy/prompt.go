package policy

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

const (
	// Stride is the step, in tokens, in which prefixes are compared.
	Stride = 128
	// templateTail is how many final tokens of a chat prompt may differ in the next turn's
	// history, because templates render the generation prompt differently there.
	templateTail = 8
	// maxSamples bounds the load of one request, which its engine may yet refuse.
	maxSamples = 128
)

// Prompt identifies a prompt's prefixes without keeping its tokens.
type Prompt struct {
	Tokens int
	// Streamed says that the caller will report the first token.
	Streamed bool
	// Conversation is the affinity key of a request without scores; 0 = none.
	Conversation uint64
	// Home is the Candidate.ID that is known to have served its conversation; 0 = none.
	Home uint64
	// Even is homeChoice.Even.
	Even bool
	// Previous is the turn before it.
	Previous Turn
	// BlockSize is the step of the index's scores, in tokens; 0 = at most Stride.
	BlockSize int
	// Unscored says that its cached tokens are unknown, so its prefill shows nothing about speed.
	Unscored bool
	// MaxOutput is the request's limit on the output tokens of each sample; 0 = none.
	MaxOutput int
	// Samples is the number of sequences that the engine generates in all; 0 = one.
	Samples int
	// Batch is the number of prompts among which Tokens and Samples are divided; 0 = one.
	Batch int
	// SkipsCache says that the engine computes the whole prompt, whatever it holds. It still stores it.
	SkipsCache bool
	// Adapter identifies its LoRA adapter; 0 = none.
	Adapter uint64
	// Text has a hash for each of some equal steps of its text. They stand for the strides that a head lacks.
	Text []uint64

	counted   bool // in the uses of its adapter, which a retry must not raise
	loadCosts loadCosts
	spill     spill

	hashed    int                       // the leading tokens that strides and hashAfter cover; see Extend
	strides   []uint64                  // element i names the first (i+1) × Stride tokens
	hashAfter func(depth, n int) uint64 // nil once counted in the popularity, which a retry must not raise
}

// NewPrompt describes tokens in a namespace: a hash of everything else that separates caches.
func NewPrompt(tokens []uint32, namespace uint64) *Prompt {
	locals := blockhash.AppendTokens(nil, tokens, Stride, namespace)
	return NewHashedPrompt(len(tokens), blockhash.AppendSequence(nil, locals), func(depth, n int) uint64 {
		if n <= 0 {
			return 0
		}
		var one [1]uint64
		return blockhash.AppendTokens(one[:0], tokens[depth*Stride:][:n], n, blockhash.Seed)[0]
	})
}

// NewHashedPrompt describes a prompt by one hash for each multiple of Stride tokens. hashAfter
// hashes the n tokens after the first depth strides, and returns 0 unless n is positive.
func NewHashedPrompt(tokens int, strides []uint64, hashAfter func(depth, n int) uint64) *Prompt {
	return &Prompt{Tokens: tokens, hashed: tokens, strides: strides, hashAfter: hashAfter}
}

// Extend makes the tokens the head of a prompt of an estimated length.
func (p *Prompt) Extend(tokens int) { p.Tokens = max(tokens, p.hashed+1) }

// beyond returns the hashes under which a rank that holds some tokens is credited with the rest.
func (p *Prompt) beyond(cached int) []uint64 {
	strides := p.strides[min(cached/Stride, len(p.strides)):]
	if p.hashed < p.Tokens {
		return slices.Concat(strides, p.Text)
	}
	return strides
}

// Prefixes returns a hash for each multiple of Stride tokens. All routers compute the same ones.
func (p *Prompt) Prefixes() []uint64 { return p.strides }

func (p *Prompt) sequences() int { return min(max(p.Samples, 1), maxSamples) }

// context returns the prompt tokens that all its sequences read in each pass.
func (p *Prompt) context() int { return p.Tokens * max(p.sequences()/max(p.Batch, 1), 1) }

// covers reports whether a score stands for a prefix of some tokens. The index scores whole blocks,
// and never the prompt's last token.
func (p *Prompt) covers(score, tokens int) bool {
	return score > max(tokens-max(Stride, p.BlockSize), 0)
}

// hashBeyond breaks ties by the first tokens that no candidate holds. Replicas then agree on
// the same new prompt, and do not all send different ones to the first candidate.
func (p *Prompt) hashBeyond(cached int) uint64 {
	if i := cached / Stride; i < len(p.strides) {
		return p.strides[i]
	}
	return 0
}
