package scoring

import (
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

func TestMemoryKeepsItsBoundAndTheConversationsInUse(t *testing.T) {
	const limit = 1 << 16
	m := &New(t.Context(), Config{Memory: limit}).memory
	random := rand.New(rand.NewPCG(46, 1))
	active := &prefix{Mark: request.Mark{Digest: 1000}}
	m.replace(nil, active)
	m.replace(nil, &prefix{hashes: make([]uint64, limit)})
	for range 2000 {
		draw := func() *prefix {
			return &prefix{Mark: request.Mark{Digest: random.Uint64N(100)}, hashes: make([]uint64, random.IntN(1000))}
		}
		m.replace(draw(), draw())
		used := 0
		for _, e := range m.prefixes {
			used += e.Value.(*prefix).size()
		}
		if got := m.recall(&request.History{Marks: []request.Mark{active.Mark}}); got.prefix != active || used != m.used || used > limit {
			t.Fatalf("%d bytes, counted as %d; recalled %+v", used, m.used, got)
		}
	}
}

func heapBytes() int {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// In docs/cluster.md, a device cache turns over in 146,000 requests. A silent tier matters only after that.
func TestTurnsOutlastTheDeviceCacheWithinTheirMemory(t *testing.T) {
	for _, c := range []struct{ memory, turns int }{{0, 200_000}, {32 << 20, 400_000}, {64 << 20, 800_000}} {
		before := heapBytes()
		s := New(t.Context(), Config{Memory: c.memory})
		for key := range 2*c.turns + c.turns/8 {
			s.Learn(peers.Turn{Key: uint64(key), Rank: 1})
			if _, ok := s.memory.turn(uint64(max(key-c.turns, 0))); !ok {
				t.Fatalf("%d bytes hold fewer than %d turns", c.memory, c.turns)
			}
		}
		if used := heapBytes() - before; used > max(c.memory, minTurnMemory) {
			t.Errorf("%d bytes are used for a limit of %d", used, c.memory)
		}
		runtime.KeepAlive(s)
	}
}
