package pacedfleet

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

const (
	// poolStarts is the number of different requests before the first repeats.
	poolStarts = 1 << 22
	maxBlocks  = 4096 // of a request
	vocabulary = 128_000
	poolSize   = SystemTokens + poolStarts + maxBlocks*BlockSize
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

// hash returns the engine hash of a block.
func (r request) hash(block int) uint64 {
	x := (uint64(r.start)<<32 + uint64(block) + 1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>29) * 0xbf58476d1ce4e5b9
	return x ^ x>>32
}

// encoder collects one batch: any removals, then one store.
type encoder struct {
	pageSize        int
	removed, stored []uint64
	parent          uint64 // 0 = the root
	firstToken      int    // in the pool
	payload         []byte
}

func (e *encoder) remove(hash uint64) { e.removed = append(e.removed, hash) }

// store adds the held blocks of a request, beginning with block from.
func (e *encoder) store(r request, from int) {
	e.stored, e.parent, e.firstToken = e.stored[:0], 0, r.start+from*e.pageSize
	switch {
	case from > 0:
		e.parent = r.hash(from - 1)
	case r.start != 0:
		e.parent = request{}.hash(SystemTokens/e.pageSize - 1)
	}
	for block := from; block < r.held; block++ {
		e.stored = append(e.stored, r.hash(block))
	}
}

func (e *encoder) storeRoot(hash uint64, firstToken int) {
	e.stored, e.parent, e.firstToken = append(e.stored[:0], hash), 0, firstToken
}

// noTokens is the place in an encoded store at which the pool's bytes are inserted.
var noTokens = []byte("\xa9token_ids\x90")

// finish ends the batch. Its events are valid until the next call.
func (e *encoder) finish(now time.Time) batch {
	events := []encode.Event{
		{Kind: engine.Removed, Hashes: e.removed, Medium: "GPU", Group: -1},
		{Kind: engine.Stored, Hashes: e.stored, Medium: "GPU", Group: -1, HasParent: e.parent != 0, Parent: e.parent, BlockSize: uint32(e.pageSize)},
	}
	if len(e.removed) == 0 {
		events = events[1:]
	}
	e.payload = encode.Append(e.payload[:0], encode.VLLMMap, &encode.Batch{Time: float64(now.UnixMicro()) / 1e6, Events: events})
	e.removed = e.removed[:0]

	p, n := pool(), len(e.stored)*e.pageSize
	tokens := p.encoded[p.offsets[e.firstToken]:p.offsets[e.firstToken+n]]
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
