package policy

import "time"

// A score is a lower bound: engines keep blocks in tiers that publish no events (silent tiers), events get lost,
// and a hit can end inside a block. So the rank that served a conversation's previous turn is assumed to hold the
// part of that turn which the index does not show. This is an assumed hit.
//
// But a low score may also be a plain eviction, and only the rank's responses tell the two cases apart. An assumed
// hit is therefore worth as much as the rank's responses have confirmed earlier ones. A response confirms a hit by
// its count of cached tokens or, without a count, by arriving too early for a miss.
//
// A score is marked if the index calls it partial or stale, or doubts that it is high enough. A marked score is no
// sign of an eviction at all. Responses to marked turns are counted separately, because they say nothing about
// silent tiers, and the other responses say nothing about the mark.

const (
	// maxAssumedShare is the highest value of an assumed token, relative to a token that the index reports on the
	// device. It equals the value of a token in host memory.
	maxAssumedShare = 0.8
	// minAssumedShare is the lowest value of an assumed token. It keeps conversations on an idle rank, whose
	// responses can then raise the value again. It also outweighs a few blocks that another rank happens to hold.
	minAssumedShare = 0.1
	// heldMemory is the number of responses that Load.held averages over.
	heldMemory = 4
	// A rank without token counts is believed to have a silent tier if minEarlyShare of its last earlyMemory
	// assumed hits responded early. In the goodput model, over 70 % are early with a silent tier, and under 5 %
	// without one.
	minEarlyShare = 0.3
	earlyMemory   = 16
)

// Turn is an earlier request that the prompt is known to begin like.
type Turn struct {
	Rank     uint64 // the Candidate.ID that served the turn; 0 = none
	Tokens   int    // the number of leading tokens that both requests share
	Evidence Evidence
}

// Evidence says what the index has shown of a Turn.
type Evidence int

const (
	// Scored means that the index was asked about all of the turn's tokens.
	Scored Evidence = iota
	// Unchecked means that no score covers the turn, and none contradicts it. The turn's rank is credited with all
	// of its tokens.
	Unchecked
	// Marked means that the index was asked, and says that the rank's score may be too low.
	Marked
)

// AssumePrevious raises Cached on the rank that served the conversation's previous turn, by the value of the
// assumed hit. Call it once, before Book.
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
		// Up to a junction, the index sees the blocks and knows that they lack a checkpoint, so nothing is assumed
		// there.
		unseen := max(tokens-max(home.Cached, int(home.Junction)), 0)
		outscored := float64(best-home.Cached) > minAssumedShare*float64(unseen)
		home.assumed = int32(home.Load.assumedShare(outscored) * float64(unseen))
		home.Cached += int(home.assumed)
	}
}

// assumedUnderMark returns the tokens to add to the rank's marked score. The argument best is the highest score of
// any candidate.
//
// The part of the previous turn that another rank holds counts in full here too, so that a shared system prompt
// does not draw the conversation away. The conversation moves only for a known hit of the whole turn elsewhere, or
// because this rank has reported misses while its score was marked.
func (k *Load) assumedUnderMark(p *Prompt, scored, best int) float64 {
	belief := 1 - k.missedUnderMark
	tokens := min(p.Previous.Tokens, p.Tokens)
	shared := best
	if p.covers(best, tokens) {
		shared = scored
	}
	return belief*float64(shared-scored) + max(maxAssumedShare*belief, minAssumedShare)*float64(max(tokens-shared, 0))
}

// assumedShare returns the value of a token that the rank is assumed to hold.
//
// Until the rank first reports cached tokens, it gets the highest value. If another rank has a clearly higher
// score (outscored), that value also requires early responses. Late responses never lower the value in other
// cases, because much besides a miss can delay a response.
func (k *Load) assumedShare(outscored bool) float64 {
	if k.held.samples == 0 && (!outscored || k.early.value >= minEarlyShare) {
		return maxAssumedShare
	}
	return max(maxAssumedShare*k.held.value, minAssumedShare)
}

// SilentTier reports whether the rank seems to have a cache tier that publishes no events: its counts of cached
// tokens have confirmed most of its recent assumed hits.
func (k *Load) SilentTier() bool { return k.held.value >= 0.5 }

// Reported takes the engine's count of the request's cached tokens, and learns whether an assumed hit or a remote
// prefix was real. A request with several samples teaches nothing, because some engines count the samples' reuse
// of their own prompt as cached.
func (b *Booking) Reported(cached int) {
	if b.samples > 1 {
		return
	}
	b.reportRemote(cached)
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

// timeAssumedHit judges an assumed hit by the response's timing, for engines that report no cached tokens. It
// records whether the response came as early as a hit of b.proof tokens would allow. The arguments work and passes
// describe a miss, as in learn. Nothing is recorded if the hit's saving is within the usual error of a prediction.
func (l *LoadBalancer) timeAssumedHit(b *Booking, elapsed time.Duration, work, passes float64) {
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

// proof returns the count of cached tokens that would confirm the candidate's assumed hit: halfway between the
// known prefix and the end of the previous turn. It returns 0 if no count could confirm or refute the hit.
func (c *Candidate) proof(p *Prompt) int {
	known := int(c.indexed + c.Awaited)
	tokens := min(p.Previous.Tokens, p.Tokens)
	assumesTurn := c.assumed > 0 && c.ID == p.Previous.Rank
	if !assumesTurn || p.covers(known, tokens) || tokens <= max(Stride, p.BlockSize) {
		return 0
	}
	proof := (known + tokens) / 2
	if int(c.Held) >= proof { // a hit in a lower tier that publishes events is no evidence of a silent one
		return 0
	}
	return proof
}
