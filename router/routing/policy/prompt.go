package policy

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

const (
	// Stride is the step, in tokens, in which the policy compares prefixes. A prompt has one hash for each
	// multiple of Stride. The step is independent of the engines' block size.
	Stride = 128
	// templateTail is how many final tokens of a chat prompt may differ in the next turn's
	// history, because templates render the generation prompt differently there.
	templateTail = 8
	// maxSamples bounds the sequences that one request adds to a rank's load. The engine may yet refuse a request
	// that asks for more.
	maxSamples = 128
)

// Prompt describes a request to the policy. It identifies the prompt's prefixes by their hashes.
type Prompt struct {
	Tokens int
	// Streamed says that the caller will report the first token with FirstToken.
	Streamed bool
	// Urgent says that requests which yield must not lengthen the pass that computes this prompt.
	Urgent bool
	// Claim is the part of a rank that the request is expected to use while it runs, divided by the weight of the
	// tenants that wait at this router. The unit is 1/ClaimUnit.
	Claim int64
	// Conversation is the affinity key of a request without scores; 0 = none.
	Conversation uint64
	// Home is the Candidate.ID that is known to have served the conversation; 0 = none.
	Home uint64
	// Even lowers the load bound of the conversation's homes; see homeChoice.Even.
	Even bool
	// Previous is the conversation's turn before this request.
	Previous Turn
	// BlockSize is the step of the index's scores, in tokens; 0 = at most Stride.
	BlockSize int
	// Unscored says that the number of cached tokens is unknown, so the prefill's duration says nothing about
	// speed.
	Unscored bool
	// MaxOutput is the request's limit on the output tokens of each sample; 0 = none.
	MaxOutput int
	// Samples is the number of sequences that the engine generates in all; 0 = one.
	Samples int
	// Batch is the number of prompts among which Tokens and Samples are divided; 0 = one.
	Batch int
	// SkipsCache says that the engine computes the whole prompt, whatever is cached. The engine still stores the
	// blocks.
	SkipsCache bool
	// Adapter is the AdapterKey of the request's LoRA adapter; 0 = none.
	Adapter uint64
	// Text has a hash for each of some equal steps of the request's text. If only the head of a long prompt was
	// tokenized, these hashes stand in for the missing strides.
	Text []uint64

	counted   bool // the request is in its adapter's uses, which a retry must not raise again
	loadCosts loadCosts
	spill     spill
	popular   int // the leading tokens that no candidate is charged for, once popularity has counted the request

	hashed    int                       // the leading tokens that strides and hashAfter cover; see Extend
	strides   []uint64                  // element i is the hash of the first (i+1) × Stride tokens
	hashAfter func(depth, n int) uint64 // nil once popularity has counted the request, which a retry must not repeat
}

// NewPrompt describes a tokenized prompt. The namespace is a hash of everything besides the tokens that separates
// caches, such as the model, the adapter and the salt.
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

// Extend declares that p's tokens are only the head of a longer prompt, whose estimated length is given.
func (p *Prompt) Extend(tokens int) { p.Tokens = max(tokens, p.hashed+1) }

// beyond returns the hashes of the prompt's part after the first cached tokens. A booking credits its rank with
// these hashes.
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

// context returns the prompt tokens that all sequences of the request together read in each pass.
func (p *Prompt) context() int { return p.Tokens * max(p.sequences()/max(p.Batch, 1), 1) }

// covers reports whether a score is high enough to mean that a prefix of the given tokens is cached. The score may
// fall short of the prefix, because the index scores whole blocks, and never the prompt's last token.
func (p *Prompt) covers(score, tokens int) bool {
	return score > max(tokens-max(Stride, p.BlockSize), 0)
}

// hashBeyond returns the hash of the first stride that no candidate holds, which breaks ties. Several routers then
// choose the same rank for the same new prompt, and do not all send different prompts to the first candidate.
func (p *Prompt) hashBeyond(cached int) uint64 {
	if i := cached / Stride; i < len(p.strides) {
		return p.strides[i]
	}
	return 0
}

// ClaimUnit is the Prompt.Claim of a whole rank and the weight 1.
const ClaimUnit = 1 << 36
