package encode

import "github.com/kvcluster/kvcluster/indexer/event"

// Batch is the content of one message from a mock engine.
type Batch struct {
	Time float64 // seconds since 1970; Mooncake's format writes milliseconds
	Rank int64   // -1 = nil
	// Events in order.
	Events []Event
	// FirstID is the event_id of the first event in Mooncake's format. Later events count up from it.
	FirstID uint64
}

// Event has the fields of all formats. Each format writes only those that it supports.
type Event struct {
	Kind event.Kind
	// Hashes are the blocks' engine hashes. If Digests is set, it is written instead, as msgpack bin values.
	Hashes  []uint64
	Digests [][]byte
	// Medium is the engine's name for the tier (see Format.Medium); "" = nil. A clear with a medium becomes
	// TierBlocksCleared.
	Medium string
	Group  int64 // group_idx; -1 = nil

	HasParent    bool
	Parent       uint64
	ParentDigest []byte // if set, written instead of Parent

	Tokens    []uint32 // hashes x block size, plus one with Bigram
	BlockSize uint32
	Bigram    bool // write tokens as pairs; see Format.Bigrams

	// Lookahead has the tokens after each block that its hash covers; vLLM maps only.
	Lookahead [][]uint32

	LoraID   int64 // 0 = nil
	LoraName string
	Salt     string // SGLang's cache_salt, Mooncake's additional_salt
	// ExtraKeys has one list of keys for each block; a nil list is written as nil.
	ExtraKeys     [][]Key
	SpecKind      string
	SlidingWindow uint32 // 0 = nil
	Locality      string
	Ownership     string
	Session       string
	Backend       string // Mooncake's backend_id

	// Raw, if set, is written verbatim instead of the event. Tests use it for malformed events.
	Raw []byte
}

// Key is one of vLLM's extra keys.
type Key struct {
	Text      string
	Bytes     []byte // a bin instead of Text
	HasOffset bool   // [Text, Offset]
	Offset    int64
}
