package stream

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// chunkedEngine is an engine with LMCache in its process. Its device holds one block, which is older than all chunks.
type chunkedEngine struct {
	*mockEngine
	cache inProcessLMCache
}

func (w *world) chunkedEngine() *chunkedEngine {
	e := &chunkedEngine{w.engine("e1", true), inProcessLMCache{algorithm: enginehash.ChunkBuiltin, held: map[uint64]bool{}}}
	w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, BlockSize: lmcacheBlock})
	w.settle()
	e.publishEvent(encode.Event{Kind: event.Stored, Medium: "GPU", Hashes: []uint64{1}, Tokens: []uint32{1, 2, 3, 4}, BlockSize: lmcacheBlock})
	return e
}

func (e *chunkedEngine) publishEvent(ev encode.Event) {
	e.publish(encode.Append(nil, encode.VLLM031, &encode.Batch{Time: 1, Events: []encode.Event{ev}}))
}

// conversationBlocks is the length of a conversation after the system prompt.
const conversationBlocks = 1 << 10

// conversation returns a prompt whose first chunk all conversations share.
func conversation(number int) []uint32 {
	return append(make([]uint32, lmcacheChunk), slices.Repeat([]uint32{uint32(1 + number)}, conversationBlocks*lmcacheBlock)...)
}

func (e *chunkedEngine) converse(w *world, from, to int) {
	for i := from; i < to; i++ {
		_, payload := e.cache.serve(conversation(i))
		e.publish(payload)
		w.wait(0)
	}
	w.settle()
}

// wantKept checks that the oldest conversation is gone, and that nothing else was lost or reported.
func (w *world) wantKept(latest int) {
	w.t.Helper()
	if got := w.hostTokens("w1", conversation(0)); got != lmcacheChunk {
		w.t.Errorf("the oldest conversation has %d tokens, want only the system prompt", got)
	}
	if got, want := w.hostTokens("w1", conversation(latest)), len(conversation(latest)); got != want {
		w.t.Errorf("the latest conversation has %d tokens, want %d", got, want)
	}
	r := w.rank("w1", 0)
	if device := r.Translator.Held[indexer.Device]; device != 1 || r.Counters.Shed > 0 || r.Unusable != "" {
		w.t.Errorf("%d device blocks, %d shed ones and the warning %q, want 1 and none", device, r.Counters.Shed, r.Unusable)
	}
}

func TestChunksWithoutRemovalsAreBounded(t *testing.T) {
	const limit = 1 << 17
	const many = limit/conversationBlocks + 10
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.chunkedEngine()
		for round := range 2 {
			e.converse(w, round*many, (round+1)*many)
			w.wantKept((round+1)*many - 1)
			if held := w.rank("w1", 0).Translator.Held[indexer.Host]; held > limit || held < limit*3/4 {
				t.Errorf("round %d: %d blocks in host memory, want nearly %d", round, held, limit)
			}
			x.move(func() {})
			w.settle()
		}
	})
}

func TestChunksWithRemovalsAreAllKept(t *testing.T) {
	const many = 1<<17/conversationBlocks + 10
	run(t, nil, func(w *world) {
		e := w.chunkedEngine()
		e.publishEvent(encode.Event{Kind: event.Removed, Medium: "cpu", Group: -1, Hashes: []uint64{2}})
		e.converse(w, 0, many)
		if got, want := w.hostTokens("w1", conversation(0)), len(conversation(0)); got != want {
			t.Errorf("the oldest conversation has %d tokens, want %d", got, want)
		}
	})
}

func TestFullNodeDropsChunksWithoutRemovalsFirst(t *testing.T) {
	run(t, nil, func(w *world) {
		w.chunkedEngine().converse(w, 0, 4)
		w.m.LimitCaches(w.t.Context(), 2*conversationBlocks, nil)
		w.settle()
		w.wantKept(3)
		w.m.LimitCaches(w.t.Context(), 0, nil)
		w.settle()
		if r := w.rank("w1", 0); r.Translator.Mapped != 0 || r.Counters.Shed != 1 {
			t.Errorf("%d blocks and %d shed ones, want 0 and the device's", r.Translator.Mapped, r.Counters.Shed)
		}
	})
}
