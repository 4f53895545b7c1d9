package policy

import "time"

// A score is a lower bound: engines keep blocks in tiers that publish no events, events get lost,
// and a hit can end inside a block. So the rank that served a conversation's previous request is
// assumed to hold what the index does not show of it. But a low score may also be a plain eviction,
// and only the rank's responses tell the two apart. The assumption is worth what they have confirmed:
// by their count of cached tokens, or without one by arriving too early for a miss.
//
// A score that the index has marked, or put in doubt, is no sign of an eviction at all. Responses to
// such turns are counted apart: they say nothing about silent tiers, nor those about the mark.

const (
	// maxAssumedShare values a token that the index does not report like one in host memory. It
	// never reaches a known one.
	maxAssumedShare = 0.8
	// minAssumedShare keeps conversations on an idle rank, whose responses can then raise the share.
	// It also outweighs a few blocks that another rank happens to hold.
	minAssumedShare = 0.1
	// heldMemory is the number of responses that Load.held averages over.
	heldMemory = 4
	// A rank has shown hidden hits if minEarlyShare of its last earlyMemory assumed ones were early.
	// In the goodput model, over 70 % are with a silent tier, and under 5 % without one.
	minEarlyShare = 0.3
	earlyMemory   = 16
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
	// Marked means that the index was asked, and says that the rank's score may be too low.
	Marked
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
	case turn.Evidence == Marked:
		home.assumed = int32(home.Load.assumedUnderMark(p, home.Cached, best))
		home.Cached += int(home.assumed)
	default:
		home.Load.missedUnderMark = 0 // the mark has ended
		// Up to a junction the index sees the blocks, and that they lack a checkpoint.
		unseen := max(tokens-max(home.Cached, int(home.Junction)), 0)
		outscored := float64(best-home.Cached) > minAssumedShare*float64(unseen)
		home.assumed = int32(home.Load.assumedShare(outscored) * float64(unseen))
		home.Cached += int(home.assumed)
	}
}

// assumedUnderMark returns what a marked score is raised by. The part of the turn that another rank
// holds counts in full, so that a system prompt does not drive the conversation away. Only a known
// hit of the whole turn does, or the misses that the rank has reported under the mark.
func (k *Load) assumedUnderMark(p *Prompt, scored, best int) float64 {
	belief := 1 - k.missedUnderMark
	tokens := min(p.Previous.Tokens, p.Tokens)
	shared := best
	if p.covers(best, tokens) {
		shared = scored
	}
	return belief*float64(shared-scored) + max(maxAssumedShare*belief, minAssumedShare)*float64(max(tokens-shared, 0))
}

// assumedShare returns the value of a token that the rank is assumed to hold. Before its first
// report, it gets the benefit of the doubt. Against a clearly higher score, that takes early responses.
// Late ones never end the benefit elsewhere, because much besides a miss can delay a response.
func (k *Load) assumedShare(outscored bool) float64 {
	if k.held.samples == 0 && (!outscored || k.early.value >= minEarlyShare) {
		return maxAssumedShare
	}
	return max(maxAssumedShare*k.held.value, minAssumedShare)
}

// SilentTier reports whether most of the rank's recent assumed hits were confirmed by its counts.
func (k *Load) SilentTier() bool { return k.held.value >= 0.5 }

// Reported takes the engine's count of the request's cached tokens. Some engines count the samples'
// reuse of their own prompt, so a count for several shows nothing.
func (b *Booking) Reported(cached int) {
	if b.samples > 1 {
		return
	}
	b.reportPool(cached)
	if b.proof == 0 {
		return
	}
	confirmed := 0.0
	if cached >= b.proof {
		confirmed = 1
	}
	if b.marked {
		b.load.missedUnderMark += (1 - confirmed - b.load.missedUnderMark) / heldMemory
	} else {
		b.load.held.add(confirmed, heldMemory)
	}
}

// timeAssumedHit records whether a response came as early as a hit up to its proof allows. Work and
// passes are as in learn, for a miss. A saving within the usual error of a prediction shows nothing.
func (l *Ledger) timeAssumedHit(b *Booking, elapsed time.Duration, work, passes float64) {
	speedKnown := l.fleet.prefill.evidence >= 1
	if b.proof == 0 || b.marked || b.Unscored || !speedKnown {
		return
	}
	token, pass := l.seconds(b.load)
	overhead := l.overheadSeconds()
	miss := token*work + pass*passes + overhead
	saving := token * (b.work - prefillWork(b.proof, b.prompt))
	if saving < overhead+l.misses.noise.value*miss {
		return
	}
	early := 0.0
	if elapsed.Seconds()+timingNoise < miss-saving {
		early = 1
	}
	b.load.early.add(early, earlyMemory)
}

// proof returns the cached tokens that would confirm the candidate's assumed hit, or 0 if a response
// would show nothing.
func (c *Candidate) proof(p *Prompt) int {
	known := int(c.indexed + c.Awaited)
	tokens := min(p.Previous.Tokens, p.Tokens)
	assumesTurn := c.assumed > 0 && c.ID == p.Previous.Rank
	if !assumesTurn || p.covers(known, tokens) || tokens <= max(Stride, p.BlockSize) {
		return 0
	}
	return (known + tokens) / 2
}
