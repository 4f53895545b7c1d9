package bench

import (
	"math/rand/v2"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// peerBlockSize is the block size of all rows but page1.
const peerBlockSize = 16

// blankTape has engines that have published nothing.
func blankTape(workers, blockSize int) *engineTape {
	t := &engineTape{}
	for i := range workers {
		t.engines = append(t.engines, tapedEngine{
			mockengine.Endpoint{Instance: uint64(i + 1), BlockSize: blockSize},
			transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", ReplayEndpoint: "tcp://127.0.0.1:*", FourFrames: true},
		})
	}
	return t
}

// add appends a batch to the tape, and its events to those of the reference model.
func (t *engineTape) add(events engineEvents, worker int, seq uint64, batch []encode.Event) {
	taped := tapedBatch{engine: worker, seq: seq, payload: vllmBatch(batch...)}
	for _, e := range batch {
		m := model.Event{Kind: model.Removed, Engines: e.Hashes, HasParent: e.HasParent, Parent: e.Parent, Tokens: e.Tokens, BlockSize: int(e.BlockSize)}
		if e.Kind == engine.Stored {
			m.Kind = model.Stored
			taped.stored += uint64(len(e.Hashes))
		} else {
			taped.removed += uint64(len(e.Hashes))
		}
		events[worker] = append(events[worker], m)
	}
	t.batches = append(t.batches, taped)
}

// operations counts the blocks that the tape stores and removes.
func (t *engineTape) operations() (n uint64) {
	for i := range t.batches {
		n += t.batches[i].stored + t.batches[i].removed
	}
	return n
}

func randomBlocks(r *rand.Rand, n, blockSize int) (hashes []uint64, tokens []uint32) {
	for range n {
		hashes = append(hashes, r.Uint64())
		for range blockSize {
			tokens = append(tokens, r.Uint32N(128_000))
		}
	}
	return hashes, tokens
}

// promptPieces returns the engine hashes for each id of a request, and the tokens of its whole blocks.
func promptPieces(t *trace.Trace, request, blockSize int) (pieces [][]uint64, tokens []uint32) {
	left, path := t.PromptTokens(request), uint64(0)
	for _, id := range t.Requests[request].IDs {
		blocks := min(left, t.TokensPerID) / blockSize
		if blocks == 0 {
			break
		}
		hashes, text := randomBlocks(rand.New(rand.NewPCG(path+uint64(id), uint64(blocks))), blocks, blockSize)
		text[0] = uint32(hashes[0] >> 40) // at page size 1, sibling pieces must not begin alike
		pieces, tokens = append(pieces, hashes), append(tokens, text...)
		left, path = left-t.TokensPerID, hashes[0]
	}
	return pieces, tokens
}

// pieceCache is a worker's cache, least recently used piece first.
type pieceCache struct {
	pieces [][]uint64
	blocks int
}

// admit returns how many pieces of a prompt were cached, and the blocks evicted for the rest,
// tail first.
func (c *pieceCache) admit(prompt [][]uint64, capacity int) (cached int, evicted []uint64) {
	for _, piece := range prompt {
		if at := slices.IndexFunc(c.pieces, func(p []uint64) bool { return p[0] == piece[0] }); at >= 0 {
			c.pieces = slices.Delete(c.pieces, at, at+1)
			cached++
		} else {
			c.blocks += len(piece)
		}
	}
	for ; c.blocks > capacity && len(c.pieces) > 0; c.pieces = c.pieces[1:] {
		c.blocks -= len(c.pieces[0])
		evicted = appendReversed(evicted, c.pieces[0])
	}
	c.pieces = appendReversed(c.pieces, prompt)
	return cached, evicted
}

func appendReversed[T any](dst, src []T) []T {
	dst = append(dst, src...)
	slices.Reverse(dst[len(dst)-len(src):])
	return dst
}

// storedEvent stores blocks below the last of parents, or at the root.
func storedEvent(hashes, parents []uint64, tokens []uint32) encode.Event {
	e := encode.Event{Kind: engine.Stored, Hashes: hashes, Tokens: tokens, BlockSize: uint32(len(tokens) / len(hashes)), Medium: "GPU", Group: -1}
	if len(parents) > 0 {
		e.HasParent, e.Parent = true, parents[len(parents)-1]
	}
	return e
}

func vllmBatch(events ...encode.Event) []byte {
	return encode.Append(nil, encode.VLLMMap, &encode.Batch{Events: events})
}

func removedEvent(hashes []uint64) encode.Event {
	return encode.Event{Kind: engine.Removed, Hashes: hashes, Medium: "GPU", Group: -1}
}
