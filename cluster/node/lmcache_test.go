package node

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// chunkHashes has the hashes of the first four chunks of the tokens 1, 2, 3, …, by LMCache's algorithm.
var chunkHashes = map[string][]uint64{
	"builtin":     {0x3718e5046c468589, 0x21be9607db43b10e, 0x3ed48d1c98537758, 0xb96297484c5d38d7},
	"sha256_cbor": {0xf03ab84bfa459786, 0x67f671a3434fb85e, 0x53568a0e7524aca, 0x39fc181e3be39e13},
	"sha256":      {0x9b9d725c643fad07, 0xe7b64d934f03da19, 0x10c0932548704752, 0x6213d1a6046858c3},
	"xxhash_cbor": {0x8196f0fed1b987c0, 0x4badc42e4de70f6c, 0xea71a82f44e13690, 0xfb3bbf312b59057},
	"xxhash":      {0xf46a9a5a42c723f2, 0x3e69aa0d39732e4f, 0xf69c53d3b679e67, 0x26a92c07bce74419},
}

// lmcacheCall returns the events of LMCache in vLLM's process for one call that stores the chunks [from, to).
func lmcacheCall(hashes []uint64, from, to int) (events []encode.Event) {
	tokens := firstTokens(256 * to)
	parent := uint64(0)
	for i := from; i < to; i++ {
		events = append(events, encode.Event{
			Kind:      event.Stored,
			Medium:    "cpu",
			Group:     -1,
			Hashes:    hashes[i : i+1],
			HasParent: i > 0,
			Parent:    parent,
			Tokens:    tokens[256*i : min(256*(i+1)+1, len(tokens))],
			BlockSize: 256,
		})
		parent = hashes[i]
	}
	return events
}

func forEachAlgorithm(t *testing.T, test func(r *engineRig, hashes []uint64)) {
	for name, hashes := range chunkHashes {
		t.Run(name, func(t *testing.T) { runEngineRig(t, func(r *engineRig) { test(r, hashes) }) })
	}
}

func TestLMCacheStoresALongPrompt(t *testing.T) {
	forEachAlgorithm(t, func(r *engineRig, hashes []uint64) {
		r.send(lmcacheCall(hashes, 0, 4)...)
		r.want(recorded.Step{Tokens: firstTokens(1024)}, 0, 1024, 1024)
	})
}

func TestLMCacheStoresLaterTurns(t *testing.T) {
	forEachAlgorithm(t, func(r *engineRig, hashes []uint64) {
		for turn := range 3 {
			r.send(lmcacheCall(hashes, turn, turn+1)...)
		}
		r.want(recorded.Step{Tokens: firstTokens(768)}, 0, 768, 768)
		r.want(recorded.Step{Tokens: firstTokens(768)[512:]}, 0, 0, 0)
	})
}

// The second chunk's announcement is missed. Later chunks count neither at the root nor below the first.
func TestLMCacheChunkWithoutItsParent(t *testing.T) {
	forEachAlgorithm(t, func(r *engineRig, hashes []uint64) {
		prompt := firstTokens(1024)
		r.send(lmcacheCall(hashes, 0, 1)...)
		r.send(lmcacheCall(hashes, 2, 4)...)
		r.send(lmcacheCall(hashes, 3, 4)...)
		r.want(recorded.Step{Tokens: prompt}, 0, 256, 256)
		r.want(recorded.Step{Tokens: prompt[512:]}, 0, 0, 0)
		r.want(recorded.Step{Tokens: prompt[768:]}, 0, 0, 0)
		r.want(recorded.Step{Tokens: append(prompt[:256:256], prompt[512:]...)}, 0, 256, 256)
		r.send(lmcacheCall(hashes, 1, 4)...) // after an eviction, LMCache stores all from the first missing chunk
		r.want(recorded.Step{Tokens: prompt}, 0, 1024, 1024)
	})
}

func TestLMCacheChunksOfOneBlock(t *testing.T) {
	for name, hashes := range chunkHashes {
		t.Run(name, func(t *testing.T) {
			runEngineRigAs(t, recorded.Step{BlockSize: 256}, func(r *engineRig) {
				r.send(lmcacheCall(hashes, 0, 2)...)
				r.send(lmcacheCall(hashes, 2, 4)...)
				whole := r.score(recorded.Step{Tokens: firstTokens(1024), Tier: "cpu"})
				end := r.score(recorded.Step{Tokens: firstTokens(1024)[512:], Tier: "cpu"})
				if whole != 1024 || end != 0 {
					r.t.Errorf("the prompt scores %d and its end %d, want 1024 and 0", whole, end)
				}
			})
		})
	}
}

// Only LMCache in an engine's process stores partial chunks.
func TestSmallerChunksOfOtherPublishersCount(t *testing.T) {
	runEngineRig(t, func(r *engineRig) {
		chunk := func(ev *encode.Event) {
			ev.Group = -1
			ev.Hashes = ev.Hashes[len(ev.Hashes)-1:]
			ev.BlockSize = uint32(len(ev.Tokens))
		}
		r.send(prompt("CPU", 0, chunk, func(ev *encode.Event) { ev.Tokens, ev.BlockSize = make([]uint32, 64), 64 }))
		for i := 1; i <= 8; i++ {
			r.send(blocks("CPU", i, i, chunk))
		}
		r.want(recorded.Step{Tokens: firstTokens(128)}, 0, 128, 128)
	})
}

func TestLMCachePartialChunkDoesNotCount(t *testing.T) {
	runEngineRig(t, func(r *engineRig) {
		call := lmcacheCall(chunkHashes["builtin"], 0, 2)
		call[1].BlockSize = 48
		call[1].Tokens = call[1].Tokens[:48]
		r.send(call...)
		r.want(recorded.Step{Tokens: firstTokens(512)}, 0, 256, 256)
	})
}
