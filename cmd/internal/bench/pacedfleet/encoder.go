package pacedfleet

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

const (
	// poolStarts is the number of different requests before the first repeats.
	poolStarts = 1 << 22
	maxTokens  = 1 << 18 // of a request or conversation
	vocabulary = 128_000
	poolSize   = SystemTokens + poolStarts + maxTokens
)

// tokenPool holds the tokens of all prompts, of which the system prompt comes first.
type tokenPool struct {
	tokens  []uint32
	encoded []byte   // as MessagePack
	offsets []uint32 // of each token in encoded, and of the end
}

var pool = sync.OnceValue(func() *tokenPool {
	p := &tokenPool{make([]uint32, poolSize), make([]byte, 0, 5*poolSize), make([]uint32, poolSize+1)}
	random := rand.New(rand.NewPCG(3, 4))
	for i := range p.tokens {
		t := random.Uint32N(vocabulary)
		switch {
		case t < 1<<7:
			p.encoded = append(p.encoded, byte(t))
		case t < 1<<8:
			p.encoded = append(p.encoded, 0xcc, byte(t))
		case t < 1<<16:
			p.encoded = binary.BigEndian.AppendUint16(append(p.encoded, 0xcd), uint16(t))
		default:
			p.encoded = binary.BigEndian.AppendUint32(append(p.encoded, 0xce), t)
		}
		p.tokens[i], p.offsets[i+1] = t, uint32(len(p.encoded))
	}
	return p
})

// startOf returns the pool position of the nth request. An odd stride visits every start once.
func startOf(n int) int { return SystemTokens + n*1_000_003%poolStarts }

// encoder has the buffers for encoding one batch at a time.
type encoder struct {
	pageSize                int
	group                   StateGroup
	removed, stored, locals []uint64
	payload                 []byte
}

// expand sets the engine hashes of an update. Blocks are removed last to first.
func (e *encoder) expand(u update) {
	e.removed, e.stored = e.removed[:0], e.stored[:0]
	for _, s := range u.removed {
		for block := s.to - 1; block >= s.from; block-- {
			e.removed = append(e.removed, s.hash(block))
		}
	}
	for block := u.stored.from; block < u.stored.to; block++ {
		e.stored = append(e.stored, u.stored.hash(block))
	}
}

var media = [...]string{indexer.Device: "GPU", indexer.Host: "CPU"}

// noTokens is the place in an encoded store at which the pool's bytes are inserted.
var noTokens = []byte("\xa9token_ids\x90")

// batch encodes an update in vLLM's format. Its events are valid until the next call.
func (e *encoder) batch(u update, now time.Time) batch {
	e.expand(u)
	parent, first := u.stored.parent(e.pageSize), u.stored.firstToken(e.pageSize)
	events := []encode.Event{
		{Kind: engine.Removed, Hashes: e.removed, Medium: media[u.tier], Group: -1},
		{Kind: engine.Stored, Hashes: e.stored, Medium: media[u.tier], Group: -1, HasParent: parent != 0, Parent: parent, BlockSize: uint32(e.pageSize)},
	}
	if len(e.removed) == 0 {
		events = events[1:]
	}
	if e.group.Window > 0 {
		events = e.group.withEvents(u, events)
	}
	e.payload = encode.Append(e.payload[:0], encode.VLLMMap, &encode.Batch{Time: float64(now.UnixMicro()) / 1e6, Events: events})

	p, n := pool(), len(e.stored)*e.pageSize
	tokens := p.encoded[p.offsets[first]:p.offsets[first+n]]
	return batch{e.payload, tokens, n}
}

// batch is an encoded batch whose tokens are still in the pool, which keeps replay buffers small.
type batch struct {
	events, tokens []byte
	tokenCount     int
}

const array16, array16Extra = 0xdc, 2

func (m batch) size() int { return len(m.events) + array16Extra + len(m.tokens) }

func (m batch) appendPayload(b []byte) []byte {
	list := bytes.LastIndex(m.events, noTokens) + len(noTokens) - 1
	b = binary.BigEndian.AppendUint16(append(append(b, m.events[:list]...), array16), uint16(m.tokenCount))
	return append(append(b, m.tokens...), m.events[list+1:]...)
}

// appendFrames appends the batch as a ZMTP message with an empty topic.
func (m batch) appendFrames(b []byte, sequence uint64) []byte {
	b = binary.BigEndian.AppendUint64(append(b, flagMore, 0, flagMore, 8), sequence)
	return m.appendPayload(binary.BigEndian.AppendUint64(append(b, flagLong), uint64(m.size())))
}
