package request

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Query is a valid request for scores. It refers to the memory of its Request.
type Query struct {
	Prompt
	Limits    Limits
	Prefixes  bool   // the response includes api.Prefixes
	BlockSize uint32 // that a Mooncake client expects; 0 = any
}

// Prompt is the subject of a query. Kind selects whether Tokens or Hashes holds it.
type Prompt struct {
	Kind   PromptKind
	Hashes []uint64

	Tokens     []uint32
	Spans      []blockhash.Span // multimodal items among the tokens
	Lora, Salt string           // the namespace of the tokens
}

// PromptKind is the form in which a client sends a prompt.
type PromptKind uint8

// The kinds of prompts.
const (
	Tokens PromptKind = iota
	LocalHashes
	SequenceHashes
)

// Blocks returns the number of complete blocks.
func (p *Prompt) Blocks(blockSize uint32) int {
	return max(len(p.Tokens)/int(max(blockSize, 1)), len(p.Hashes))
}

// Seed returns the hash seed of the namespace.
func (p *Prompt) Seed() uint64 { return blockhash.NamespaceSeed(p.Lora, p.Salt) }

// LeadingText returns the tokens before the first multimodal item.
func (p *Prompt) LeadingText() []uint32 {
	end := len(p.Tokens)
	for _, s := range p.Spans {
		end = min(end, s.Offset)
	}
	return p.Tokens[:end]
}

// Limits are the top_k and candidates of a query.
type Limits struct {
	TopK       int      // 0 = no limit
	Restricted bool     // by Candidates, which may be empty
	Candidates []string // sorted
}

// None reports whether the query is for all ranks.
func (l *Limits) None() bool { return !l.Restricted && l.TopK == 0 }

// Allows reports whether a worker is a candidate.
func (l *Limits) Allows(instance string) bool {
	if !l.Restricted {
		return true
	}
	_, found := slices.BinarySearch(l.Candidates, instance)
	return found
}

// TokenQuery validates a QueryBody.
func (q *Request) TokenQuery() (Query, error) {
	if err := q.require(fTokens, fModelName); err != nil {
		return Query{}, err
	}
	return q.query(q.tokenPrompt())
}

// HashQuery validates a QueryByHashBody.
func (q *Request) HashQuery() (Query, error) {
	p, err := q.hashPrompt()
	if err != nil {
		return Query{}, err
	}
	if err := q.require(fModelName); err != nil {
		return Query{}, err
	}
	if q.Dialect == Dynamo && q.has(fCacheSalt) {
		return Query{}, invalid("", "cache_salt is not accepted by /query_by_hash; block_hashes must already include the intended cache salt")
	}
	return q.query(p)
}

// ExplainedPrompt validates an ExplainBody.
func (q *Request) ExplainedPrompt() (Prompt, error) {
	if err := q.require(fModelName, fInstance); err != nil {
		return Prompt{}, err
	}
	if q.present&fieldsOf(fBlockHashes, fSeqHashes, fBlockHash) == 0 {
		return q.tokenPrompt(), q.require(fTokens)
	}
	if q.has(fTokens) {
		return Prompt{}, invalid("token_ids", "send `token_ids` or hashes, not both")
	}
	return q.hashPrompt()
}

func (q *Request) tokenPrompt() Prompt {
	return Prompt{Kind: Tokens, Tokens: q.Tokens, Spans: q.spans, Lora: q.lora, Salt: q.cacheSalt}
}

// hashPrompt returns the prompt from whichever hash field the request has.
func (q *Request) hashPrompt() (Prompt, error) {
	local := q.hashes[0]
	sequence := q.hashes[1]
	older := q.hashes[2]
	switch {
	case q.has(fBlockHashes) && (q.has(fSeqHashes) || q.has(fBlockHash)):
		return Prompt{}, invalid("block_hashes", "`block_hashes` are local and `seq_hashes` are sequence hashes: send one of them")
	case q.has(fBlockHashes):
		return Prompt{Kind: LocalHashes, Hashes: local}, nil
	case q.has(fSeqHashes) && q.has(fBlockHash) && !slices.Equal(sequence, older):
		return Prompt{}, ambiguous(fSeqHashes, fBlockHash)
	case q.has(fSeqHashes):
		return Prompt{Kind: SequenceHashes, Hashes: sequence}, nil
	case q.has(fBlockHash):
		return Prompt{Kind: SequenceHashes, Hashes: older}, nil
	case q.Dialect.Mooncake():
		return Prompt{}, q.require(fSeqHashes)
	}
	return Prompt{}, q.require(fBlockHashes)
}

// query validates the fields beside the prompt.
func (q *Request) query(p Prompt) (Query, error) {
	if q.Dialect.Mooncake() {
		return q.mooncakeQuery(p)
	}
	limits, err := q.limits()
	return Query{Prompt: p, Limits: limits, Prefixes: q.prefixes}, err
}

// mooncakeQuery also tells the first draft from the current JSON dialect. The draft has neither tenants nor block
// sizes, and the later dialects require a block size.
func (q *Request) mooncakeQuery(p Prompt) (Query, error) {
	if err := q.checkLoraID(); err != nil {
		return Query{}, err
	}
	if q.Dialect == MooncakeJSON && q.present&fieldsOf(fBlockSize, fTenant, fInstance, fCacheSalt) == 0 {
		q.Dialect = MooncakeDraft
	} else if err := q.require(fBlockSize); err != nil {
		return Query{}, err
	}
	limits, err := q.limits()
	if err != nil {
		return Query{}, err
	}
	if q.has(fBlockSize) && q.blockSize == 0 {
		return Query{}, errZeroBlockSize
	}
	if q.has(fInstance) {
		limits.narrow(q.Instance)
	}
	return Query{Prompt: p, Limits: limits, BlockSize: q.blockSize}, nil
}

var errZeroBlockSize = invalid("block_size", "block_size must be above 0")

func (q *Request) checkLoraID() error {
	switch {
	case !q.has(fLoraID) || q.loraID == noLora:
		return nil
	case q.has(fLora):
		return invalid("lora_id", "`lora_id` and `lora_name` exclude each other")
	}
	return invalid("lora_id", "`lora_id` is not a name: engines announce adapters by `lora_name`, send that")
}

func (q *Request) limits() (Limits, error) {
	if q.has(fTopK) && q.topK == 0 {
		return Limits{}, invalid("top_k", "top_k must be above 0; omit it to get every worker")
	}
	slices.Sort(q.candidates)
	return Limits{TopK: int(q.topK), Restricted: q.has(fCandidates), Candidates: slices.Compact(q.candidates)}, nil
}

// narrow removes all candidates but one.
func (l *Limits) narrow(instance string) {
	var candidates []string
	if l.Allows(instance) {
		candidates = []string{instance}
	}
	l.Restricted = true
	l.Candidates = candidates
}
