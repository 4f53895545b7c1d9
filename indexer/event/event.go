package event

import "github.com/kvcluster/kvcluster/indexer"

// Kind is the type of an event.
type Kind uint8

// The kinds of event. Anything else on the wire is counted and skipped.
const (
	Stored  Kind = 1 + iota
	Removed      // named blocks, one tier
	Cleared      // all blocks of the rank; Tier is AllTiers unless the event names a tier
)

// Batch is one decoded payload. It and everything it points to is valid until the
// next Decode of the same decoder.
type Batch struct {
	// Time is the engine's clock when it sent the batch, in seconds since 1970. Other units, such as
	// Mooncake's milliseconds, are converted. It is 0 if the timestamp is absent, not positive or infinite.
	Time float64
	// Rank is the data-parallel rank in the envelope, -1 when absent or nil.
	Rank int64
	// Events are in batch order, without the skipped ones.
	Events []Event
	// Skipped counts the events that were left out, by reason, and Trailing is set
	// when bytes follow the envelope.
	Skipped  SkipCounts
	Trailing bool
	// LostRemovals counts the skipped events that may have removed blocks: malformed removals and clears,
	// and events without a type. Losing one can leave a score too high, which a skipped store cannot.
	LostRemovals uint32
	// LostStores counts, by tier, the skipped stores of blocks that the worker may be able to load. An unknown
	// medium counts as indexer.External.
	LostStores [indexer.NumTiers]uint32
	// Objects describes the events that have one of Mooncake's object keys or a Backend, are Written, or clear a tenant,
	// in their order.
	Objects []Object
}

// Object is what an event says about a pooled object, besides the block's hash.
type Object struct {
	Event  int    // index in Batch.Events
	Key    []byte // empty if the master does not send keys
	Tenant string
	Hashed bool // the event has its own hashes; otherwise Event.Hashes are a guess from the key
	// Written marks an engine's store in the form of vLLM's MooncakeStoreConnector: with a cache group, and the medium
	// "cpu" in lower case. vLLM's own host tiers write "CPU", and LMCache names no group.
	Written bool
}

// Event is one store, removal or clear.
type Event struct {
	// Hashes are engine hashes: integers bit-cast to u64, digests folded to their
	// last 8 bytes, big-endian.
	Hashes []uint64
	// Group is the engine's KV-cache group, -1 when absent.
	Group int64
	Kind  Kind
	Tier  indexer.Tier
	// Owned means that a storage backend (KVCR) holds the blocks, independently of the engine's own cache.
	Owned bool
	// Merged marks a removal that stands for one event per hash. See DecoderConfig.MergeRemovals.
	Merged bool

	// The remaining fields apply only to stores, except where noted. Their order avoids padding.

	// Keyless marks a lower-tier store from a vLLM connector that omits the extra keys that its hashes cover.
	Keyless   bool
	HasParent bool // false if the parent is nil; 0 is a valid hash
	// SpecKind is the cache group's kind; see PrefixIndexable.
	SpecKind  SpecKind
	Recurrent bool // the group holds Mamba state
	Parent    uint64
	// Locals points to one local hash per block, from a publisher that sends them in place of Tokens and BlockSize.
	Locals *[]uint64
	// Tokens holds the token IDs of all blocks: len(Hashes) x BlockSize of them. Bigram pages have one more,
	// because the pairs (t0,t1)(t1,t2).. are folded to t0 t1 t2 ... Tokens may be nil for a group that is not
	// prefix-indexable. Such groups send few hashes for many tokens, and the decoder drops tokens that do not
	// match the hashes. Values beyond 32 bits are folded into the upper half of that range. Events may share
	// their tokens, so these must not be modified.
	Tokens    []uint32
	BlockSize uint32
	// Lookahead is the number of tokens after each block that its hash covers (vLLM with
	// EAGLE or MTP). Tokens has that many more.
	Lookahead uint32
	// SlidingWindow is the group's window in tokens, 0 = none.
	SlidingWindow uint32
	Bigram        bool
	// Placeholder marks a store that has hashes but no tokens. It yields no local hashes, so it can only
	// add a tier to a block that is already known.
	Placeholder bool
	// Sparse means that Hashes names only some of the blocks in Tokens, or none. See DecoderConfig.KeepSparse.
	Sparse bool
	// Continued marks a chunk of LMCache that also listed the first token of the next chunk, whose store follows.
	// Tokens omits that token.
	Continued bool

	LoraName string // "" = none; interned, so events do not allocate
	// LoraID is the engine's number for the adapter, 0 = none. If it is set and LoraName is empty (vLLM
	// before 0.13, SGLang), no query can name the adapter. Its blocks must not count for the base model.
	LoraID int64
	Salt   string // "" = none
	// Extra holds the untagged extra keys, one entry per key that is neither the
	// LoRA name nor nil, ordered by block.
	Extra   []ExtraKey
	Session string // the request that caused the store, "" = absent
	// Backend is the Mooncake backend that owns the pooled block, "" = none. Removals have it too. It is not
	// a routing target.
	Backend string
}

// ExtraKey is one entry of vLLM's extra_keys.
type ExtraKey struct {
	Block int    // index of the block in the event
	Text  string // interned identifier, or "" for a digest
	// Digest is a stable hash of the key. For a string or bin, it is blockhash.ItemHash of the bytes.
	Digest uint64
	// HasOffset means that the key is a multimodal item and not a salt. It is set for the form
	// [identifier, offset], for Dynamo's multimodal infos, and for keys of unknown shape.
	HasOffset bool
}

// SpecKind is the kind of a KV-cache group.
type SpecKind uint8

// The kinds of cache group.
const (
	SpecUnknown SpecKind = iota // the event has no kind
	SpecFullAttention
	SpecMLAAttention
	SpecSinkFullAttention
	SpecOther // sliding window, Mamba and others; not prefix-indexable
)

// PrefixIndexable reports whether the blocks of such a group form reusable prefixes. known is false if the
// event did not specify a kind.
func (k SpecKind) PrefixIndexable() (indexable, known bool) {
	return k != SpecOther && k != SpecUnknown, k != SpecUnknown
}

// SkipReason is the reason why an event was omitted from its batch.
type SkipReason uint8

// The reasons, in the order of SkipCounts.
const (
	SkipMalformed  SkipReason = iota // wrong type or shape of a field
	SkipUnknownTag                   // unknown event type
	SkipTokenCount                   // len(token_ids) is not hashes x block_size
	SkipMedium                       // unknown medium, or a tier clear without one
	SkipNotLocal                     // locality REMOTE or unknown
	SkipForeign                      // owned by an unknown storage backend, or a backend's clear or device event
	SkipIgnored                      // Dynamo's tag Ignored
	NumSkipReasons = iota
)

// String returns the value of the metric label.
func (r SkipReason) String() string {
	return [...]string{"malformed", "unknown_tag", "token_count", "medium", "not_local", "foreign", "ignored"}[r]
}

// SkipCounts counts skipped events by reason.
type SkipCounts [NumSkipReasons]uint32

// Total is the number of events left out for any reason.
func (c SkipCounts) Total() int {
	n := 0
	for _, v := range c {
		n += int(v)
	}
	return n
}
