package workload

import (
	"math/rand/v2"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/transport"
)

// BlankTape returns a tape whose engines have published nothing.
func BlankTape(workers, blockSize int) *Tape {
	t := &Tape{}
	for i := range workers {
		t.Engines = append(t.Engines, Engine{
			mockengine.Endpoint{Instance: uint64(i + 1), BlockSize: blockSize},
			transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", ReplayEndpoint: "tcp://127.0.0.1:*", FourFrames: true},
		})
	}
	return t
}

// Add appends a batch to the tape, and its events to those of the reference model.
func (t *Tape) Add(events Events, worker int, seq uint64, batch []encode.Event) {
	taped := Batch{Engine: worker, Seq: seq, Payload: VllmBatch(batch...)}
	for _, e := range batch {
		m := model.Event{Kind: model.Removed, Engines: e.Hashes, HasParent: e.HasParent, Parent: e.Parent, Tokens: e.Tokens, BlockSize: int(e.BlockSize)}
		if e.Kind == event.Stored {
			m.Kind = model.Stored
			taped.Stored += uint64(len(e.Hashes))
		} else {
			taped.Removed += uint64(len(e.Hashes))
		}
		events[worker] = append(events[worker], m)
	}
	t.Batches = append(t.Batches, taped)
}

// Operations counts the blocks that the tape stores and removes.
func (t *Tape) Operations() (n uint64) {
	for i := range t.Batches {
		n += t.Batches[i].Stored + t.Batches[i].Removed
	}
	return n
}

// RandomBlocks returns the engine hashes and tokens of n random blocks.
func RandomBlocks(r *rand.Rand, n, blockSize int) (hashes []uint64, tokens []uint32) {
	for range n {
		hashes = append(hashes, r.Uint64())
		for range blockSize {
			tokens = append(tokens, r.Uint32N(128_000))
		}
	}
	return hashes, tokens
}

// AppendReversed appends src to dst in reverse order.
func AppendReversed[T any](dst, src []T) []T {
	dst = append(dst, src...)
	slices.Reverse(dst[len(dst)-len(src):])
	return dst
}

// StoredEvent stores blocks below the last of parents, or at the root.
func StoredEvent(hashes, parents []uint64, tokens []uint32) encode.Event {
	e := encode.Event{Kind: event.Stored, Hashes: hashes, Tokens: tokens, BlockSize: uint32(len(tokens) / len(hashes)), Medium: "GPU", Group: -1}
	if len(parents) > 0 {
		e.HasParent, e.Parent = true, parents[len(parents)-1]
	}
	return e
}

// VllmBatch encodes events as one batch of vLLM.
func VllmBatch(events ...encode.Event) []byte {
	return encode.Append(nil, encode.VLLMMap, &encode.Batch{Events: events})
}

// Evictions removes blocks as an engine does. vLLM sends one event for each block. Only SGLang has pages of
// one token, and it sends them together.
func Evictions(hashes []uint64, blockSize int) (events []encode.Event) {
	if blockSize == 1 && len(hashes) > 0 {
		return []encode.Event{RemovedEvent(hashes)}
	}
	for i := range hashes {
		events = append(events, RemovedEvent(hashes[i:i+1]))
	}
	return events
}

// RemovedEvent removes blocks from the device tier.
func RemovedEvent(hashes []uint64) encode.Event {
	return encode.Event{Kind: event.Removed, Hashes: hashes, Medium: "GPU", Group: -1}
}
