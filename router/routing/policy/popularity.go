package policy

import (
	"math"

	"github.com/kvcluster/kvcluster/router/routing/recent"
)

const (
	// usesPerHolder is how many recent requests justify one more copy of a long prefix. The value is half of a
	// candidate's fair share of the window, and limits the cost of the copies to 1/8 of the reuse.
	usesPerHolder = recentWindow / 2
	// openingTokens is the number of leading tokens that identify a shared prefix which is shorter than a stride.
	openingTokens = 16
	// minBranches is the number of independent requests that must continue a prefix before it counts as shared.
	// With fewer, the prefix may be one conversation with an edited turn.
	minBranches = 3
	// maxPrefixes bounds the number of tracked prefixes.
	maxPrefixes = 1 << 18
)

// popularity finds prefixes that many independent requests share, such as a system prompt or a hot document. A
// rank computes such a prefix only once. If every decision charged the other ranks for the whole prefix, all of
// its traffic would stay on the first rank that cached it.
type popularity struct {
	prefixes *recent.Map[uint64, prefix] // by stride, or by the hash of an opening
	clock    uint32                      // counts requests; differences survive wrapping
}

type prefix struct {
	uses     float32 // requests that began with the prefix, decayed up to the clock value seen
	seen     uint32
	branches uint16 // independent requests whose longest known prefix was this one; see branches
	// tailLength and tailHash describe the last prompt that ended within the stride after this prefix. They cover
	// the tokens after the prefix.
	tailLength uint16
	tailHash   uint64 // without the templateTail
}

// apply counts the request's prefixes, once per request. If the request begins a new branch of a popular prefix
// that too few candidates hold, apply raises Cached on other candidates as if they held the prefix too.
func (t *popularity) apply(p *Prompt, candidates []Candidate) {
	if p.hashAfter == nil {
		for i := 0; p.popular > 0 && i < len(candidates); i++ {
			candidates[i].Cached = max(candidates[i].Cached, p.popular)
		}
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

// prefixKey identifies the first depth strides of p. For a depth of 0, it identifies the first openingTokens.
func (p *Prompt) prefixKey(depth int) uint64 {
	if depth == 0 {
		return ^p.hashAfter(0, openingTokens) // inverted to differ from the first stride's key, even if the hashes are coarser
	}
	return p.strides[depth-1]
}

// leave handles a request whose longest known prefix is fork, with a length of depth strides. If enough
// independent requests have branched off there, the prefix may spread to further candidates.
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

// countUses adds a use to each prefix of p. It returns the longest prefix that was known before, and its length in
// strides.
func (t *popularity) countUses(p *Prompt, window float64) (depth int, fork prefix) {
	// Neighboring strides were mostly last seen in the same request, so the previous stride's decay is reused.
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
	tokens  int  // the length of the prefix
	ready   int  // candidates that can reuse the prefix
	pending int  // candidates that lack only the checkpoint of a hybrid model
	least   int  // the shortest prefix among those candidates
	busy    bool // each ready candidate has a request in flight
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

// spread stops charging for a prefix that has fewer ready holders than the wanted number of copies.
//
// If the pending holders suffice to reach that number, only they are exempted. Otherwise a hybrid model's requests
// would scatter over a large fleet, and no rank would get the second request that creates its checkpoint.
func (h *holders) spread(copies float32, candidates []Candidate) {
	if h.ready+h.pending == 0 || copies <= float32(h.ready) {
		return
	}
	everywhere := copies > float32(h.ready+h.pending)
	if h.ready == 0 && !everywhere {
		return // the pending holders' junctions already attract the request
	}
	if everywhere {
		h.prompt.popular = h.least
	}
	for i := range candidates {
		if c := &candidates[i]; everywhere || h.covers(int(c.Junction)) {
			c.Cached = max(c.Cached, h.least)
		}
	}
}

// branches reports whether p is independent of the last prompt that ended just after fork. The next turn of a
// conversation extends that prompt, and is not independent. A repetition of that prompt counts as independent only
// while all holders are busy.
func branches(p *Prompt, depth int, fork prefix, busy bool) bool {
	rest := p.hashed - depth*Stride
	tail := int(fork.tailLength)
	switch {
	case rest < tail || p.hashAfter(depth, tail-templateTail) != fork.tailHash:
		return true
	case rest == tail:
		return busy
	default:
		// A tail this short matches any prompt. It is taken for a conversation's previous turn only if the prefix
		// has few uses, as the end of a turn does.
		return tail <= templateTail && fork.uses > usesPerHolder
	}
}
