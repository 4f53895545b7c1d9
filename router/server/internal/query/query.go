package query

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// Query is a valid request for scores. It refers to the memory of its Request.
type Query struct {
	Prompt
	Limits    Limits
	Prefixes  bool   // the response includes api.Prefixes
	Sources   int    // the most api.Source that the response lists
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
	return Query{Prompt: p, Limits: limits, Prefixes: q.prefixes || q.sources > 0, Sources: int(q.sources)}, err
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

// MaxMultimodal bounds the items of one query.
const MaxMultimodal = 4096

// readMultimodal reads [{"identifier": …, "offset": …, "length": …}, …].
func readMultimodal(v wire.Value) (spans []blockhash.Span, err error) {
	end := 0
	err = v.Array(func() error {
		if len(spans) == MaxMultimodal {
			return &ShapeError{fmt.Sprintf("more than %d items: query a shorter prefix", MaxMultimodal)}
		}
		span, err := readSpan(v)
		if err == nil && span.Offset < end {
			err = &ShapeError{fmt.Sprintf("offset %d is before the end of the previous item (%d): list items in prompt order, without overlap", span.Offset, end)}
		}
		if err != nil {
			return &FieldError{fmt.Sprintf("item %d", len(spans)), err}
		}
		spans = append(spans, span)
		end = span.Offset + span.Length
		return nil
	})
	return spans, err
}

func readSpan(v wire.Value) (blockhash.Span, error) {
	var identifier string
	var offset, length uint64
	hasOffset := false
	err := v.Object(func(key []byte) (err error) {
		name := string(key)
		switch name {
		case "identifier":
			identifier, err = v.String()
		case "offset":
			offset, err = v.Uint(math.MaxInt32)
			hasOffset = true
		case "length":
			length, err = v.Uint(math.MaxInt32)
		default:
			return v.Skip()
		}
		if err != nil {
			return &FieldError{name, err}
		}
		return nil
	})
	complete := identifier != "" && hasOffset && length > 0
	if err == nil && !complete {
		err = &ShapeError{"expected a non-empty `identifier`, an `offset` and a `length` above 0"}
	}
	return blockhash.Span{Offset: int(offset), Length: int(length), Hash: blockhash.ItemHash([]byte(identifier))}, err
}

// parsePacked reads a body of type api.PackedQuery into q. The packed integers replace a field of
// their name in the JSON object.
func (b Body) parsePacked(raw []byte, q *Request) (err error) {
	if len(raw) < 4 || uint64(binary.LittleEndian.Uint32(raw)) > uint64(len(raw)-4) {
		return &PackingError{fmt.Sprintf("packed body of %d bytes ends within its JSON object; begin it with the object's length as a little-endian u32", len(raw))}
	}
	end := 4 + int(binary.LittleEndian.Uint32(raw))
	if err := b.parse(wire.NewJSON(raw[4:end]), q); err != nil {
		return err
	}
	q.present |= b.packed
	raw = raw[end:]
	switch first := unsafe.Pointer(unsafe.SliceData(raw)); {
	case b.packed.has(fTokens):
		q.Tokens, err = unpack(q.Tokens, raw)
	case len(raw) > 0 && len(raw)%8 == 0 && uintptr(first)%8 == 0:
		q.hashes[0] = unsafe.Slice((*uint64)(first), len(raw)/8)
		q.InBody = true
	default:
		q.hashes[0], err = unpack(q.hashes[0], raw)
	}
	return err
}

// unpack copies little-endian integers into the memory of dst. Package blockhash refuses to
// start on a big-endian machine.
func unpack[T uint32 | uint64](dst []T, raw []byte) ([]T, error) {
	size := int(unsafe.Sizeof(T(0)))
	if len(raw)%size != 0 {
		return dst, &PackingError{fmt.Sprintf("packed body has %d bytes after its JSON object; this route expects integers of %d bytes each", len(raw), size)}
	}
	dst = slices.Grow(dst[:0], len(raw)/size)[:len(raw)/size]
	copy(unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(dst))), len(raw)), raw)
	return dst, nil
}
