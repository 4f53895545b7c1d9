package policy

// A score is a lower bound: engines keep blocks in tiers that publish no events, events get lost,
// and a hit can end inside a block. So the rank that served a conversation's previous request is
// assumed to hold what the index does not show of it. But a low score may also be a plain eviction,
// and only the rank's responses tell the two apart. The assumption is worth what they have confirmed.

const (
	// maxAssumedShare values a token that the index does not report like one in host memory. It
	// never reaches a known one.
	maxAssumedShare = 0.8
	// minAssumedShare keeps conversations on an idle rank, whose responses can then raise the share.
	// It also outweighs a few blocks that another rank happens to hold.
	minAssumedShare = 0.1
	// heldMemory is the number of responses that Load.held averages over.
	heldMemory = 4
)

// Turn is an earlier request that the prompt is known to begin like.
type Turn struct {
	Rank     uint64 // the Candidate.ID that served it; 0 = none
	Tokens   int    // that both requests begin with
	Evidence Evidence
}

// Evidence says what the index has shown of a Turn.
type Evidence int

const (
	// Scored means that the index was asked about all of the turn.
	Scored Evidence = iota
	// Unchecked means that no score covers the turn, or speaks against it. It counts in full.
	Unchecked
)

// AssumePrevious raises Cached on the rank of the previous turn. Call it once, before Book.
func AssumePrevious(p *Prompt, candidates []Candidate) {
	turn := p.Previous
	if turn.Rank == 0 {
		return
	}
	var home *Candidate
	best := 0
	for i := range candidates {
		c := &candidates[i]
		best = max(best, c.Cached)
		if c.ID == turn.Rank {
			home = c
		}
	}
	tokens := min(turn.Tokens, p.Tokens)
	switch {
	case home == nil:
	case turn.Evidence == Unchecked:
		home.Cached = max(home.Cached, tokens)
	default:
		// Up to a junction the index sees the blocks, and that they lack a checkpoint.
		unseen := max(tokens-max(home.Cached, int(home.Junction)), 0)
		outscored := float64(best-home.Cached) > minAssumedShare*float64(unseen)
		home.assumed = int32(home.Load.assumedShare(outscored) * float64(unseen))
		home.Cached += int(home.assumed)
	}
}

// assumedShare returns the value of a token that the rank is assumed to hold. Before its first
// report, it gets the benefit of the doubt only where no other rank has a clearly higher score.
func (k *Load) assumedShare(outscored bool) float64 {
	if k.held.samples == 0 && !outscored {
		return maxAssumedShare
	}
	return max(maxAssumedShare*k.held.value, minAssumedShare)
}

// Reported takes the engine's count of the request's cached tokens.
func (b *Booking) Reported(cached int) {
	if b.proof == 0 {
		return
	}
	confirmed := 0.0
	if cached >= b.proof {
		confirmed = 1
	}
	b.load.held.add(confirmed, heldMemory)
}

// proof returns the cached tokens that would confirm the candidate's assumed hit, or 0 if the count
// would show nothing. Some engines count the samples' reuse of their own prompt.
func (c *Candidate) proof(p *Prompt) int {
	known := int(c.indexed + c.Awaited)
	tokens := min(p.Previous.Tokens, p.Tokens)
	if c.assumed == 0 || p.covers(known, tokens) || tokens <= max(Stride, p.BlockSize) || p.sequences() > 1 {
		return 0
	}
	return (known + tokens) / 2
}
