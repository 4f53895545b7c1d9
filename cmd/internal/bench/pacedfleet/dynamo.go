package pacedfleet

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/transport/dynamo"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// wideTokens replaces the token pool for Dynamo's format, which has only hashes. With 32 bits, no two requests
// share a block even at page size 1.
var wideTokens = sync.OnceValue(func() []uint32 {
	tokens, random := make([]uint32, poolSize), rand.New(rand.NewPCG(3, 4))
	for i := range tokens {
		tokens[i] = random.Uint32()
	}
	return tokens
})

// dynamoRank is a worker's state in Dynamo's format. It keeps only its latest event, so an indexer must fetch its
// dump before the first one, and a lost message shows in the scores.
type dynamoRank struct {
	mockdynamo.Identity

	mu        sync.Mutex // guards the fields below
	last      uint64     // the latest event ID
	lastEvent []byte
	dumped    bool
}

// Hashes returns the local hashes of a prompt.
func (f *Fleet) Hashes(tokens []uint32) []uint64 {
	return blockhash.Content{Tokens: tokens, BlockSize: f.PageSize, Window: f.PageSize}.AppendLocals(nil, blockhash.Seed)
}

// List announces the workers in Dynamo's file discovery.
func (f *Fleet) List(root string) error {
	for _, w := range f.workers {
		l := mockdynamo.Listing{Identity: w.dynamo.Identity, Namespace: "dynamo", Model: Model, BlockSize: f.PageSize, Endpoint: w.publisher.endpoint, Recovery: f.recovery}
		if err := mockdynamo.Write(root, l.Records()); err != nil {
			return err
		}
	}
	return nil
}

func (f *Fleet) recover(dst []byte, r dynamo.Request) []byte {
	var q struct {
		Worker uint64 `msgpack:"worker_id"`
		Start  uint64 `msgpack:"start_event_id"`
	}
	if msgpack.Unmarshal(r.Body, &q) == nil && q.Worker-1 < uint64(len(f.workers)) {
		d := f.workers[q.Worker-1].dynamo
		d.mu.Lock()
		defer d.mu.Unlock()
		switch d.last {
		case 0:
			d.dumped = true
			return mockdynamo.AppendRecovered(dst, true, 0, nil, 0)
		case q.Start:
			return mockdynamo.AppendRecovered(dst, false, 1, d.lastEvent, d.last)
		}
	}
	return append(dst, "\x81\xa5Error\xa4gone"...)
}

func (d *dynamoRank) wasDumped() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.dumped
}

// publishDynamo sends the encoder's batch, and returns its size.
func (f *Fleet) publishDynamo(w *worker) int {
	e, d, n := &f.encoder, w.dynamo, 1
	d.mu.Lock()
	e.payload = e.payload[:0]
	if len(e.removed) > 0 {
		n, d.last = 2, d.last+1
		e.payload = d.AppendEvent(e.payload, d.last, mockdynamo.Event{Kind: engine.Removed, Hashes: e.removed})
	}
	removal, locals := len(e.payload), f.Hashes(f.tokens[e.firstToken:][:len(e.stored)*e.pageSize])
	d.last++
	e.payload = d.AppendEvent(e.payload, d.last, mockdynamo.Event{Kind: engine.Stored, HasParent: e.parent != 0, Parent: e.parent, Hashes: e.stored, Locals: locals})
	d.lastEvent, e.removed = append(d.lastEvent[:0], e.payload[removal:]...), e.removed[:0]
	d.mu.Unlock()

	frames := d.Message(w.sequence, time.Now(), n, e.payload)
	f.frames = f.frames[:0]
	for _, frame := range frames[:3] {
		f.frames = append(append(f.frames, flagMore, byte(len(frame))), frame...)
	}
	f.frames = append(binary.BigEndian.AppendUint64(append(f.frames, flagLong), uint64(len(frames[3]))), frames[3]...)
	w.publisher.write(f.frames)
	return len(frames[3])
}
