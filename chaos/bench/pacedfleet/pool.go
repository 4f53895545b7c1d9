package pacedfleet

import (
	"math/rand/v2"
	"sync"

	"github.com/tinylib/msgp/msgp"
)

const (
	// poolStarts is the number of different requests before the first repeats.
	poolStarts = 1 << 22
	maxTokens  = 1 << 18 // of a request or conversation
	vocabulary = 128_000
	poolSize   = SystemTokens + poolStarts + maxTokens
)

// tokenPool holds the tokens of all prompts, of which the system prompt comes first.
type tokenPool struct {
	tokens  []uint32
	encoded []byte   // as MessagePack
	offsets []uint32 // of each token in encoded, and of the end
}

var pool = sync.OnceValue(func() *tokenPool {
	p := &tokenPool{make([]uint32, poolSize), make([]byte, 0, 5*poolSize), make([]uint32, poolSize+1)}
	random := rand.New(rand.NewPCG(3, 4))
	for i := range p.tokens {
		t := random.Uint32N(vocabulary)
		p.encoded = msgp.AppendUint64(p.encoded, uint64(t))
		p.tokens[i] = t
		p.offsets[i+1] = uint32(len(p.encoded))
	}
	return p
})

// startOf returns the pool position of the nth request. An odd stride visits every start once.
func startOf(n int) int { return SystemTokens + n*1_000_003%poolStarts }

// appendTokens appends n encoded tokens, from the position first.
func (p *tokenPool) appendTokens(b []byte, first, n int) []byte {
	return append(b, p.encoded[p.offsets[first]:p.offsets[first+n]]...)
}
