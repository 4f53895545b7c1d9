package pacedfleet

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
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

// dynamoBuffer is the number of events that Dynamo's workers keep.
const dynamoBuffer = 1024

// dynamoRank is a worker's state in Dynamo's format.
type dynamoRank struct {
	mockdynamo.Identity

	mu     sync.Mutex               // guards the fields below
	last   uint64                   // the latest event ID
	recent []update                 // the events up to last, each a removal or a store; elements never change
	held   [indexer.Host + 1][]span // by tier, as of last, the system prompt first
	dumps  int
}

// ListSome announces the workers from to to-1 in Dynamo's file discovery.
func (f *Fleet) ListSome(root string, from, to int) error {
	for _, w := range f.workers[from:to] {
		l := mockdynamo.Listing{Identity: w.dynamo.Identity, Namespace: "dynamo", Model: Model, BlockSize: f.PageSize, Endpoint: w.publisher.endpoint, Recovery: f.recovery}
		if err := mockdynamo.Write(root, l.Records()); err != nil {
			return err
		}
	}
	return nil
}

func (d *dynamoRank) dumpCount() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.dumps
}

// record numbers the events of a batch and keeps what recovery needs. It returns the events and the first ID.
func (f *Fleet) record(w *worker, u update) (events []update, first uint64) {
	d := w.dynamo
	d.mu.Lock()
	defer d.mu.Unlock()
	held := append(d.held[u.tier][:0], f.system())
	if u.tier == indexer.Device && w.marker.len() > 0 {
		held = append(held, w.marker)
	}
	if u.tier == indexer.Device {
		held = append(held, w.pinned...)
	}
	d.held[u.tier] = w.tier(u.tier).appendSpans(held)
	before := len(d.recent)
	if len(u.removed) > 0 {
		d.recent = append(d.recent, update{tier: u.tier, removed: u.removed})
	}
	d.recent = append(d.recent, update{tier: u.tier, stored: u.stored})
	events, first = d.recent[before:], d.last+1
	d.last += uint64(len(events))
	d.recent = d.recent[max(0, len(d.recent)-dynamoBuffer):]
	return events, first
}

// dynamoEncoder has the buffers for encoding one batch at a time.
type dynamoEncoder struct {
	pageSize, sharedBlocks  int
	removed, stored, locals []uint64
	payload                 []byte
}

func (f *Fleet) newDynamoEncoder() dynamoEncoder {
	return dynamoEncoder{pageSize: f.PageSize, sharedBlocks: f.SharedTokens() / f.PageSize}
}

// expand sets the engine hashes of an update.
func (e *dynamoEncoder) expand(u update) {
	e.removed = e.removed[:0]
	for s, block := range u.removedBlocks {
		e.removed = append(e.removed, s.hash(block))
	}
	e.stored = e.stored[:0]
	for block := u.stored.from; block < u.stored.to; block++ {
		e.stored = append(e.stored, u.stored.hash(block))
	}
}

// appendEvent appends a removal or a store to the payload.
func (e *dynamoEncoder) appendEvent(who mockdynamo.Identity, id uint64, u update) {
	e.expand(u)
	ev := mockdynamo.Event{Kind: event.Removed, Tier: u.tier, Hashes: e.removed}
	if len(e.stored) > 0 {
		parent := u.stored.parent(e.sharedBlocks)
		ev = mockdynamo.Event{Kind: event.Stored, Tier: u.tier, HasParent: parent != 0, Parent: parent, Hashes: e.stored, Locals: e.localsOf(u.stored)}
	}
	e.payload = who.AppendEvent(e.payload, id, ev)
}

// localsOf returns local hashes, which are valid until the next call.
func (e *dynamoEncoder) localsOf(s span) []uint64 {
	e.locals = blockhash.AppendTokens(e.locals[:0], wideTokens()[s.firstToken(e.pageSize):][:s.len()*e.pageSize], e.pageSize, blockhash.Seed)
	return e.locals
}

// publishDynamo sends a batch, and returns its size.
func (f *Fleet) publishDynamo(w *worker, u update) int {
	e, d := &f.dynamoEncoder, w.dynamo
	events, first := f.record(w, u)
	if f.warming {
		return 0
	}
	e.payload = e.payload[:0]
	for i, event := range events {
		e.appendEvent(d.Identity, first+uint64(i), event)
	}
	frames := d.Message(w.sequence, time.Now(), len(events), e.payload)
	f.frames = f.frames[:0]
	for _, frame := range frames[:3] {
		f.frames = append(append(f.frames, flagMore, byte(len(frame))), frame...)
	}
	f.frames = append(binary.BigEndian.AppendUint64(append(f.frames, flagLong), uint64(len(frames[3]))), frames[3]...)
	w.publisher.write(f.frames)
	return len(frames[3])
}
