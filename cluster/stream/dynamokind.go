package stream

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/ingest/dump"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

// DynamoCaller is dynamo.Caller, or an in-memory fake.
type DynamoCaller interface {
	Call(context.Context, dynamo.Call) ([]byte, error)
}

// dynamoLoop is what the Dynamo sources of one loop share. Only a recovery request runs outside the loop.
type dynamoLoop struct {
	Loop   transport.Loop
	Caller DynamoCaller // nil = lost events cannot be recovered
	Pool   *dump.Pool

	// parsing lets one response at a time use a CPU. Many would delay the loop in the scheduler.
	parsing sync.Mutex

	// Finding the end of an event takes as long as decoding it, so Split keeps the decoded events for Decode.
	live    dynamo.Decoder
	decoded []dynamo.Event // of the latest message, without those that Decode has passed
	other   dynamo.Decoder // for buffered and recovered batches
	events  []dynamo.Event // backs decoded
	batch   event.Batch    // the result of Decode
}

// Rest releases the memory of large batches.
func (s *dynamoLoop) Rest() {
	clear(s.events)
	s.decoded = nil
	s.live.Rest()
	s.other.Rest()
}

// Kind returns the kind of a source, whose only rank has a DynamoPublisher.
func (s *dynamoLoop) Kind(source catalog.Source) streamKind {
	r := &source.Ranks[0]
	worker, _ := catalog.DynamoWorkerID(source.Worker) // checked by the catalog
	return &dynamoKind{
		dynamoLoop: s,
		publisher:  r.DynamoPublisher,
		worker:     worker,
		rank:       r.Rank,
		blockSize:  source.Group.BlockSize,
		path:       r.DynamoRecoveryPath,
	}
}

// dynamoKind is the streamKind of a rank on Dynamo's event plane.
//
// Each event is a batch, and its ID is the sequence. Recovery encodes events anew, so the digest covers only the
// publisher ID and the event ID. That proves the engine run, because a restarted rank has a new publisher ID and
// is registered as a new source.
type dynamoKind struct {
	*dynamoLoop
	publisher, worker uint64
	rank, blockSize   uint32
	path              string // of the recovery endpoint

	published, stamped float64 // the timestamp of the latest message, and the result of stamp for its latest batch
}

// batchOf returns the batch of one event, with a digest of the publisher ID and the event ID.
func (k *dynamoKind) batchOf(id uint64, payload []byte) rawBatch {
	var b [8]byte
	binary.LittleEndian.PutUint64(b[:], id)
	return rawBatch{Seq: id, Digest: xxh3.HashSeed(b[:], k.publisher), Payload: payload}
}

var dynamoTopic = []byte(dynamo.Topic)

// Dumps implements streamKind.
func (*dynamoKind) Dumps() bool { return true }

// Split implements streamKind. If any event of a message cannot be decoded, it rejects the whole message. The next
// message then shows a gap, and the events are recovered.
func (k *dynamoKind) Split(dst []rawBatch, frames [][]byte) ([]byte, []rawBatch, error) {
	m, err := dynamo.ParseMessage(frames)
	if err != nil {
		return nil, dst, err
	}
	if m.Publisher != k.publisher {
		return nil, dst, fmt.Errorf("publisher %d has taken the address of publisher %d; kvcluster dynamo updates the registration",
			m.Publisher, k.publisher)
	}
	k.live.Reset()
	k.events = k.events[:0]
	k.decoded = nil
	for m.Events.Len() > 0 {
		ev, err := k.live.Next(&m.Events)
		if err != nil {
			return nil, dst[:len(dst)-len(k.events)], err
		}
		b := k.batchOf(ev.ID, ev.Payload)
		b.Time = k.stamp(m.Time)
		k.events = append(k.events, ev)
		dst = append(dst, b)
	}
	k.decoded = k.events
	return dynamoTopic, dst, nil
}

// stamp returns the timestamp for the next batch of a message that was published at the given time. Dynamo's timestamps
// have a resolution of a millisecond, and admission takes equal ones for a stopped clock, and pings the worker. stamp
// therefore puts the events of one millisecond a microsecond apart.
func (k *dynamoKind) stamp(published float64) float64 {
	if published == k.published && published != 0 {
		k.stamped += 1e-6
	} else {
		k.published = published
		k.stamped = published
	}
	return k.stamped
}

// Decode implements streamKind.
func (k *dynamoKind) Decode(b rawBatch) (_ *event.Batch, err error) {
	if len(k.decoded) > 0 && len(b.Payload) > 0 && &k.decoded[0].Payload[0] == &b.Payload[0] {
		k.batch = k.decoded[0].Batch
		k.decoded = k.decoded[1:]
	} else {
		k.batch, err = k.other.Decode(b.Payload)
	}
	if err != nil {
		return nil, err
	}
	k.batch.Time = b.Time
	k.batch.Rank = int64(k.rank)
	for i := range k.batch.Events {
		k.batch.Events[i].BlockSize = k.blockSize
	}
	return &k.batch, nil
}
