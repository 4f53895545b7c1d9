package goodput

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// blockCache is the oracle. It tracks every block on its own.
type blockCache struct {
	users map[uint64]int
	idle  []uint64 // oldest first
}

func (c *blockCache) match(blocks []uint64) (n int) {
	for ; n < len(blocks); n++ {
		if _, ok := c.users[blocks[n]]; !ok {
			break
		}
	}
	return n
}

func (c *blockCache) use(blocks []uint64) {
	for _, b := range blocks {
		c.users[b]++
		c.idle = slices.DeleteFunc(c.idle, func(x uint64) bool { return x == b })
	}
}

func TestSegmentsEqualSingleBlocks(t *testing.T) {
	const capacity = 120
	random := rand.New(rand.NewPCG(1, 2))
	requests := make([]request, 600)
	for i := range requests {
		earlier := requests[max(i-random.IntN(20), 0)].blocks
		requests[i].blocks = extend(earlier[:random.IntN(len(earlier)+1)], 1+random.IntN(30*blockTokens), constant(random.Uint64N(3)))
	}
	c, oracle := newCache(segmentize(requests), capacity*blockTokens, false), blockCache{users: map[uint64]int{}}
	var releases []func()
	for i, r := range requests {
		hit := oracle.match(r.blocks)
		l, ok := c.admit(r.path, int32(len(r.blocks)))
		if !ok || int(l.shared) != hit {
			t.Fatalf("request %d: admitted %v with %d blocks, want %d", i, ok, l.shared, hit)
		}
		for oracle.use(r.blocks[:hit]); len(oracle.users)+len(r.blocks)-hit > capacity; oracle.idle = oracle.idle[1:] {
			delete(oracle.users, oracle.idle[0])
		}
		oracle.use(r.blocks[hit:])
		c.store(r.path, &l, int32(len(r.blocks)/2))
		c.store(r.path, &l, int32(len(r.blocks)))
		releases = append(releases, func() {
			c.release(r.path, l)
			for _, b := range slices.Backward(r.blocks) {
				if oracle.users[b]--; oracle.users[b] == 0 {
					oracle.idle = append(oracle.idle, b)
				}
			}
		})
		if n := random.IntN(4); n < len(releases) {
			releases[n]()
			releases = slices.Delete(releases, n, n+1)
		}
		if int(c.idle) != len(oracle.idle) || int(c.used+c.idle) != len(oracle.users) {
			t.Fatalf("request %d: %d used and %d idle blocks, want %d idle of %d", i, c.used, c.idle, len(oracle.idle), len(oracle.users))
		}
	}
	if _, ok := c.admit(nil, capacity-c.used); !ok {
		t.Error("a request that fits was not admitted")
	}
	if _, ok := c.admit(nil, 1); ok {
		t.Error("a request was admitted beyond the capacity")
	}
}

func TestHybridCacheHitsAsVLLMDoes(t *testing.T) {
	steps, err := recorded.Load("vllm-junctions-large-blocks")
	if err != nil {
		t.Fatal(err)
	}
	requests := make([]request, len(steps))
	for i, step := range steps {
		requests[i].blocks = blockhash.AppendSequence(nil, blockhash.AppendTokens(nil, step.Tokens, blockTokens, blockhash.Seed))
	}
	c := newCache(segmentize(requests), maxTokens, true)
	lacking := 0
	for i, r := range requests {
		l, _ := c.admit(r.path, int32(len(r.blocks)))
		if got := int(l.shared) * blockTokens; got != steps[i].Truth {
			t.Errorf("request %d: %d tokens, and %d in vLLM", i, got, steps[i].Truth)
		}
		if l.shared < l.junction {
			lacking++
		}
		c.store(r.path, &l, int32(len(r.blocks)/2))
		c.store(r.path, &l, int32(len(r.blocks)))
		c.release(r.path, l)
	}
	if lacking < 10 {
		t.Errorf("only %d requests found blocks without a checkpoint", lacking)
	}
}
