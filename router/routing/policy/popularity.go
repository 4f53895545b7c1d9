package policy

import (
	"math"

	"github.com/kvcluster/kvcluster/router/routing/recent"
)

const (
	// usesPerHolder is how many recent requests justify one more copy of a long prefix. It is half
	// of a candidate's fair share of the window, and limits the copies' cost to 1/8 of the reuse.
	usesPerHolder = recentWindow / 2
	// openingTokens identify a shared prefix that is shorter than a stride.
	openingTokens = 16
	// minBranches separates a shared prefix from one conversation with an edited turn.
	minBranches = 3
	// maxPrefixes bounds the tracked strides.
	maxPrefixes = 1 << 18
)

// popularity finds prefixes that many independent requests share. An engine computes such a
// prefix once, so charging it in every decision would keep all its traffic on the first holder.
type popularity struct {
	prefixes *recent.Map[uint64, prefix] // by stride, or by the hash of an opening
	clock    uint32                      // counts requests; differences survive wrapping
}

type prefix struct {
	uses     float32 // requests through it, decayed up to seen
	seen     uint32
	branches uint16 // requests that left the known prefixes here without extending the previous one
	// The tokens of the last request that ended inside the next stride.
	tailLength uint16
	tailHash   uint64 // without the templateTail
}

// apply counts the request. If it begins a new branch of a popular prefix with too few
// holders, other candidates are treated as holders.
func (t *popularity) apply(p *Prompt, candidates []Candidate) {
	if p.hashAfter == nil {
		return
	}
	if t.prefixes == nil {
		t.prefixes = recent.New[uint64, prefix](maxPrefixes)
	}
	t.clock++
	window := float64(recentWindow * len(candidates))
	depth, fork := t.countUses(p, window)
	switch {
	case depth > 0:
		t.leave(p, depth, fork, candidates)
	case p.hashed > openingTokens:
		opening, known := t.prefixes.Get(p.prefixKey(0))
		opening.use(t.clock, opening.decay(t.clock, window))
		t.prefixes.Put(p.prefixKey(0), opening)
		if known {
			t.leave(p, 0, opening, candidates)
		}
	}
	if p.hashed > openingTokens {
		t.recordTail(p)
	}
	p.hashAfter = nil
}

// prefixKey identifies the first strides of p, or its opening for a depth of 0.
func (p *Prompt) prefixKey(depth int) uint64 {
	if depth == 0 {
		return ^p.hashAfter(0, openingTokens) // differs from the first stride's, even if the hashes are coarser
	}
	return p.strides[depth-1]
}

// leave handles a request whose longest known prefix is fork.
func (t *popularity) leave(p *Prompt, depth int, fork prefix, candidates []Candidate) {
	h := holdersOf(p, depth*Stride, candidates)
	if !branches(p, depth, fork, h.busy) {
		return
	}
	fork.branches = min(fork.branches+1, minBranches)
	t.prefixes.Put(p.prefixKey(depth), fork)
	if fork.branches == minBranches {
		h.spread(fork.uses/usesPerCopy(depth), candidates)
	}
}

// usesPerCopy returns how many recent requests justify one more copy of a prefix. A short prefix costs little beside
// the rest of a request's work, so one use pays for each stride.
func usesPerCopy(depth int) float32 { return float32(min(max(depth, 1), usesPerHolder)) }

func (t *popularity) recordTail(p *Prompt) {
	n := len(p.strides)
	last, _ := t.prefixes.Get(p.prefixKey(n))
	last.tailLength = uint16(p.hashed - n*Stride)
	last.tailHash = p.hashAfter(n, int(last.tailLength)-templateTail)
	t.prefixes.Put(p.prefixKey(n), last)
}

// decay returns the share of x's uses that remains at a clock value.
func (x *prefix) decay(clock uint32, window float64) float32 {
	return float32(math.Exp(-float64(clock-x.seen) / window))
}

func (x *prefix) use(clock uint32, decay float32) {
	x.uses = x.uses*decay + 1
	x.seen = clock
}

// countUses adds a use to each prefix of p. It returns the longest known one, and its depth in strides.
func (t *popularity) countUses(p *Prompt, window float64) (depth int, fork prefix) {
	// Neighbors were mostly seen together, so their decay is kept.
	seen := t.clock
	decay := float32(1)
	for i, stride := range p.strides {
		var x prefix
		known := false
		if depth == i { // the extensions of an unknown prefix are unknown
			x, known = t.prefixes.Get(stride)
		}
		if known && x.seen != seen {
			seen = x.seen
			decay = x.decay(t.clock, window)
		}
		x.use(t.clock, decay)
		t.prefixes.Put(stride, x)
		if known {
			depth = i + 1
			fork = x
		}
	}
	return depth, fork
}

// holders describes the candidates that have the blocks of a prefix.
type holders struct {
	prompt  *Prompt
	tokens  int  // of the prefix
	ready   int  // those that can reuse it
	pending int  // those that lack only its checkpoint
	least   int  // the shortest of their prefixes
	busy    bool // each ready one has a request in flight
}

func (h *holders) covers(score int) bool { return h.prompt.covers(score, h.tokens) }

func holdersOf(p *Prompt, tokens int, candidates []Candidate) holders {
	h := holders{prompt: p, tokens: tokens, least: tokens + Stride, busy: true}
	for i := range candidates {
		switch c := &candidates[i]; {
		case h.covers(c.Cached):
			h.ready++
			h.least = min(h.least, c.Cached)
			h.busy = h.busy && c.Load.requests > 0
		case h.covers(int(c.Junction)):
			h.pending++
			h.least = min(h.least, int(c.Junction))
		}
	}
	return h
}

// spread stops charging for a prefix with fewer ready holders than copies. While the pending
// ones would suffice, it does so only for them. Otherwise the requests would scatter over a large fleet, and
// no engine would get the second one that its checkpoint needs.
func (h *holders) spread(copies float32, candidates []Candidate) {
	if h.ready+h.pending == 0 || copies <= float32(h.ready) {
		return
	}
	everywhere := copies > float32(h.ready+h.pending)
	if h.ready == 0 && !everywhere {
		return // their junctions attract the request
	}
	for i := range candidates {
		if c := &candidates[i]; everywhere || h.covers(int(c.Junction)) {
			c.Cached = max(c.Cached, h.least)
		}
	}
}

// branches reports whether p is independent of the last request that ended after fork. The
// next turn of a conversation is not. A repeated prompt is, while its holders are busy.
func branches(p *Prompt, depth int, fork prefix, busy bool) bool {
	rest := p.hashed - depth*Stride
	tail := int(fork.tailLength)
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
