package policy

// A score is a lower bound: engines keep blocks in tiers that publish no events, events get lost,
// and a hit can end inside a block. So the rank that served a conversation's previous request is
// assumed to hold it still, unless the index shows that request on another rank. The more often
// the rank reports that it did not, the less load it takes to move a conversation.

const (
	// assumedShare values a token that the index does not report like one in host memory.
	assumedShare = 0.8
	// minAssumedShare keeps conversations on an idle rank, whose responses can then restore the share.
	minAssumedShare = 0.1
	// doubtMemory is the number of responses that Load.doubt averages over.
	doubtMemory = 4
)

// Turn is the previous request of a conversation or session.
type Turn struct {
	Rank     uint64 // the Candidate.ID that served it; 0 = none
	Tokens   int    // that both requests begin with
	Evidence Evidence
}

// Evidence says how well a Turn is known to be cached.
type Evidence int

const (
	// Scored means that the request extends the turn, and that the index was asked about all of it.
	Scored Evidence = iota
	// SameSession means that the requests may share nothing, so any higher score outweighs the turn.
	SameSession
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
	elsewhere := 0
	for i := range candidates {
		if c := &candidates[i]; c.ID == turn.Rank {
			home = c
		} else {
			elsewhere = max(elsewhere, c.Cached)
		}
	}
	tokens := min(turn.Tokens, p.Tokens)
	switch {
	case home == nil:
	case turn.Evidence == Unchecked:
		home.Cached = max(home.Cached, tokens)
	case p.covers(int(home.Junction), tokens): // the index sees the blocks, and that they lack a checkpoint
	case elsewhere > home.Cached && (turn.Evidence == SameSession || p.covers(elsewhere, tokens)):
	default:
		share := max(assumedShare*float64(1-home.Load.doubt), minAssumedShare)
		// What other ranks hold counts in full, so that a lost system prompt does not drive the conversation away.
		assumed := elsewhere + int(share*float64(tokens-elsewhere))
		home.assumed = int32(max(assumed-home.Cached, 0))
		home.Cached += int(home.assumed)
	}
}

// Reported takes the engine's count of the request's cached tokens.
func (b *Booking) Reported(cached int) {
	if b.proof == 0 {
		return
	}
	missed := float32(0)
	if cached < b.proof {
		missed = 1
	}
	b.load.doubt += (missed - b.load.doubt) / doubtMemory
}

// proof returns the cached tokens that would confirm the candidate's assumed hit, or 0 if a miss would show nothing.
func (c *Candidate) proof(p *Prompt) int {
	if c.assumed-c.Awaited <= Stride || p.Previous.Evidence != Scored {
		return 0
	}
	return (int(c.indexed+c.Awaited) + min(p.Previous.Tokens, p.Tokens)) / 2
}
