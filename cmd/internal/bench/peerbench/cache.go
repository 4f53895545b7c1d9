package peerbench

import (
	"math/rand/v2"
	"slices"

	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// promptPieces returns the engine hashes for each id of a request, and the tokens of its whole blocks.
func promptPieces(t *trace.Trace, request, blockSize int) (pieces [][]uint64, tokens []uint32) {
	left, path := t.PromptTokens(request), uint64(0)
	for _, id := range t.Requests[request].IDs {
		blocks := min(left, t.TokensPerID) / blockSize
		if blocks == 0 {
			break
		}
		hashes, text := workload.RandomBlocks(rand.New(rand.NewPCG(path+uint64(id), uint64(blocks))), blocks, blockSize)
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

// admit caches a prompt. It returns how many of its pieces were already cached, and the evicted
// blocks, tail first.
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
		evicted = workload.AppendReversed(evicted, c.pieces[0])
	}
	c.pieces = workload.AppendReversed(c.pieces, prompt)
	return cached, evicted
}
