package stream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	lmcacheBlock = 4
	lmcacheChunk = 16
)

// inProcessLMCache models LMCache in an engine's process, with unlimited memory.
type inProcessLMCache struct {
	algorithm enginehash.ChunkAlgorithm
	held      map[uint64]bool
	prompts   [][]uint32
}

// next returns a prompt that is new, continues a recent one, or branches off any. The few kinds of chunk repeat
// at different positions, so that their tokens do not identify their parents.
func (c *inProcessLMCache) next(rng *rand.Rand) []uint32 {
	var tokens []uint32
	switch n := len(c.prompts); {
	case n > 0 && rng.IntN(2) == 0:
		tokens = slices.Clone(c.prompts[n-1-rng.IntN(min(n, 20))])
	case n > 0 && rng.IntN(4) > 0:
		old := c.prompts[rng.IntN(n)]
		tokens = slices.Clone(old[:lmcacheChunk*rng.IntN(len(old)/lmcacheChunk+1)])
	}
	for range 1 + rng.IntN(4) {
		tokens = append(tokens, slices.Repeat([]uint32{rng.Uint32N(5)}, lmcacheChunk)...)
	}
	return tokens
}

// serve returns the hit length in tokens, and the batch that announces the rest of the prompt.
func (c *inProcessLMCache) serve(tokens []uint32) (hit int, payload []byte) {
	c.prompts = append(c.prompts, tokens)
	var chunk enginehash.Chunk
	var events []encode.Event
	hash := uint64(12345)
	announced := uint64(0)
	for at := 0; at < len(tokens); at += lmcacheChunk {
		chunk.Reset(c.algorithm, tokens[at:at+lmcacheChunk])
		hash = chunk.Below(hash)
		if c.held[hash] {
			hit += lmcacheChunk
			continue
		}
		c.held[hash] = true
		events = append(events, encode.Event{
			Kind:      event.Stored,
			Medium:    "cpu",
			Group:     -1,
			Hashes:    []uint64{hash},
			HasParent: at > 0,
			Parent:    announced,
			Tokens:    tokens[at:min(at+lmcacheChunk+1, len(tokens))],
			BlockSize: lmcacheChunk,
		})
		announced = hash
	}
	return hit, encode.Append(nil, encode.VLLM031, &encode.Batch{Time: 1, Events: events})
}

// hostTokens returns the leading tokens that the index holds in host memory for a worker.
func (w *world) hostTokens(worker string, tokens []uint32) (n int) {
	slot := w.rank(worker, 0).Slot
	w.mu.Lock()
	defer w.mu.Unlock()
	g, _ := w.catalog.View().Group(catalog.GroupKey{Model: w.model, RoutingGroup: "default"})
	locals := blockhash.AppendTokens(nil, tokens, lmcacheBlock, blockhash.Seed)
	partition := w.m.cfg.Layout.Partition(g.ID, locals[0])
	r := w.index.NewReader()
	defer r.Close()
	for _, block := range r.Explain(indexer.Query{Group: indexer.GroupID(g.ID), Locals: locals, Partition: indexer.PartitionID(partition)}, slot, nil) {
		if !block.Tiers.Has(indexer.Host) {
			break
		}
		n += lmcacheBlock
	}
	return n
}

// Engines with different algorithms share two loops. The first one also fails over, so that it must find parents
// among inherited chunks, and replays batches that the owners have.
func TestLMCacheChunksAcrossLoopsAndFailovers(t *testing.T) {
	algorithms := []enginehash.ChunkAlgorithm{
		enginehash.ChunkBuiltin, enginehash.ChunkSHA256CBOR, enginehash.ChunkSHA256, enginehash.ChunkXXHashCBOR, enginehash.ChunkXXHash,
	}
	for seed := range algorithms {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runWithOwners(t, []option{func(c *Config, _ *Deps) { c.Loops = 2 }}, func(w *world, x *fakeOwners) {
				rng := rand.New(rand.NewPCG(uint64(seed), 7))
				var caches [3]inProcessLMCache
				var engines [3]*mockEngine
				for i := range caches {
					caches[i] = inProcessLMCache{algorithm: algorithms[(seed+i)%len(algorithms)], held: map[uint64]bool{}}
					e := w.engine(fmt.Sprint("e", i+1), true)
					w.registerAs(catalog.Registration{Worker: fmt.Sprint("w", i+1), Endpoint: e.endpoint, ReplayEndpoint: e.replay, BlockSize: lmcacheBlock})
					engines[i] = e
				}
				w.settle()
				for step := range 300 {
					i := step % len(caches)
					tokens := caches[i].next(rng)
					hit, payload := caches[i].serve(tokens)
					if got := w.hostTokens(fmt.Sprint("w", i+1), tokens); got != hit {
						t.Fatalf("step %d: %d tokens in host memory, want %d", step, got, hit)
					}
					publish := func() { engines[i].publish(payload) }
					switch step % 60 {
					case 27:
						w.settle()
						x.move(publish)
					case 57:
						publish()
						x.move(func() {})
					default:
						publish()
					}
					w.wait(0)
				}
				w.settle()
				if rank := w.rank("w1", 0); rank.Counters.Inherited == 0 || rank.Counters.UnplacedChunks > 0 {
					t.Errorf("%d inherited blocks and %d unplaced chunks, want some and none", rank.Counters.Inherited, rank.Counters.UnplacedChunks)
				}
			})
		})
	}
}
