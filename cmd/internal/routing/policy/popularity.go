package policy

import (
	"math"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/recent"
)

const (
	// usesPerHolder is how many recent requests justify one more copy of a prefix. It is half
	// of a candidate's fair share of the window, and limits the copies' cost to 1/8 of the reuse.
	usesPerHolder = recentWindow / 2
	// minBranches separates a shared prefix from one conversation with an edited turn.
	minBranches = 3
	// maxPrefixes bounds the tracked checkpoints.
	maxPrefixes = 1 << 18
)

// popularity finds prefixes that many independent requests share. An engine computes such a
// prefix once, so charging it in every decision would keep all its traffic on the first holder.
type popularity struct {
	prefixes *recent.Map[uint64, prefix] // by checkpoint
	clock    uint32                      // counts requests; differences survive wrapping
}

type prefix struct {
	uses     float32 // requests through it, decayed up to seen
	seen     uint32
	branches uint16 // requests that left the known prefixes here without extending the previous one
	// The tokens of the last request that ended before the next checkpoint.
	tailLength uint16
	tailHash   uint64 // without the templateTail
}

// apply counts the request. If it begins a new branch of a popular prefix with too few
// holders, every candidate is treated as a holder.
func (t *popularity) apply(p *Prompt, candidates []Candidate) {
	if p.hashAfter == nil {
		return
	}
	if t.prefixes == nil {
		t.prefixes = recent.New[uint64, prefix](maxPrefixes)
	}
	t.clock++
	window := float64(recentWindow * len(candidates))
	depth, fork := 0, prefix{}         // the longest known prefix
	seen, decay := t.clock, float32(1) // neighbors were mostly seen together
	for i, checkpoint := range p.checkpoints {
		x, known := prefix{}, false
		if depth == i { // the extensions of an unknown prefix are unknown
			x, known = t.prefixes.Get(checkpoint)
		}
		if known && x.seen != seen {
			seen, decay = x.seen, float32(math.Exp(-float64(t.clock-x.seen)/window))
		}
		x.uses, x.seen = x.uses*decay+1, t.clock
		t.prefixes.Put(checkpoint, x)
		if known {
			depth, fork = i+1, x
		}
	}
	if depth > 0 {
		holders, least, busy := holdersOf(depth*Stride, candidates)
		if branches(p, depth, fork, busy) {
			fork.branches = min(fork.branches+1, minBranches)
			t.prefixes.Put(p.checkpoints[depth-1], fork)
			if holders > 0 && fork.branches == minBranches && fork.uses > float32(usesPerHolder*holders) {
				for i := range candidates {
					candidates[i].Cached = max(candidates[i].Cached, min(least, (depth+1)*Stride))
				}
			}
		}
	}
	if n := len(p.checkpoints); n > 0 {
		last, _ := t.prefixes.Get(p.checkpoints[n-1])
		last.tailLength = uint16(p.Tokens - n*Stride)
		last.tailHash = p.hashAfter(n, int(last.tailLength)-templateTail)
		t.prefixes.Put(p.checkpoints[n-1], last)
	}
	p.hashAfter = nil
}

// holdersOf returns how many candidates hold a prefix, the lowest score among them, and
// whether each has a request in flight.
func holdersOf(tokens int, candidates []Candidate) (n, least int, busy bool) {
	least, busy = math.MaxInt, true
	for i := range candidates {
		c := &candidates[i]
		// The index scores whole blocks, and never the prompt's last token.
		if c.Cached > tokens-Stride {
			n, least, busy = n+1, min(least, c.Cached), busy && c.Load.requests > 0
		}
	}
	return n, least, busy
}

// branches reports whether p is independent of the last request that ended after fork. The
// next turn of a conversation is not. A repeated prompt is, while its holders are busy.
func branches(p *Prompt, depth int, fork prefix, busy bool) bool {
	rest, tail := p.Tokens-depth*Stride, int(fork.tailLength)
	switch {
	case rest < tail || p.hashAfter(depth, tail-templateTail) != fork.tailHash:
		return true
	case rest == tail:
		return busy
	default:
		// A tail this short matches anything. It stands for a conversation only at a prefix
		// with few uses, as the end of the previous turn is.
		return tail <= templateTail && fork.uses > usesPerHolder
	}
}
