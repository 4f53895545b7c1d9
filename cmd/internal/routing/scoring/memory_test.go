package scoring

import (
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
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
