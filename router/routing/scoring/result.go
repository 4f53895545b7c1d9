package scoring

import (
	"cmp"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// Result is the scores of a request. It does not keep the body.
type Result struct {
	Basis  string
	Scores fleet.Scores

	estimated  fleet.Scores    // Scores, with what the pools are assumed to hold beyond a remembered prefix
	prefixOnly bool            // the scores cover only the beginning of the prompt
	needs      request.Dialect // they hold only for engines with these traits
	scorer     *Scorer
	digest     uint64   // under which this router remembers its rank; 0 = none
	keys       []uint64 // under which all routers do
	tokens     int      // of the prompt, counted or derived from an earlier turn; 0 = unknown
	expected   int      // the estimated hit at its home, if it was scored by a prefix or continues a stored response
	reply      reply
	prefix     uint64        // the digest of the prefix that was scored; 0 = none
	served     chan uint64   // takes the rank, and starts the tokenizing in the background; may be nil
	counted    *atomic.Int64 // see Counted; nil unless it was scored by its head
	work       request.Work
	uncounted  *client.Query // see Chosen; may be nil

	// If several models serve the name, the request's own result has only Basis and parts.
	parts      []part
	bestOfName int // in each part: the highest best of all
}

// Prediction is what a request will find on one rank.
type Prediction struct {
	Basis       string
	Tokens      int  // that the index reports: Own, or Pooled if that is longer and the rank loads it; -1 = unknown
	Own, Pooled int  // in the rank's own cache, and in its pool
	Expected    int  // Tokens, plus an estimate for the turns after a remembered prefix
	Best        int  // the highest Expected of any rank; 0 if unknown
	BestOfModel int  // Best among the ranks of this one's model
	Prompt      int  // the length of the whole prompt, which is an estimate unless Counted is set
	Exact       bool // Tokens is a score of the whole prompt
	Counted     bool

	// Held is the part of Expected that the rank has itself. The rest is in its pool.
	Held api.Tiers

	OwnDoubt, PoolDoubt fleet.Doubt // of the index, about Own and Pooled
}

// Predict returns the prediction for a target of q, given whether it is believed to load from its pool.
func (r *Result) Predict(q *scheduler.Request, t *scheduler.Target, loadsFromPool bool) Prediction {
	p := Prediction{Basis: r.Basis, Tokens: -1, Expected: -1, Prompt: cmp.Or(r.tokens, q.Prompt.Tokens)}
	p.BestOfModel = r.best()
	p.Best = max(p.BestOfModel, r.bestOfName)
	previous := q.Prompt.Previous
	unchecked := previous.Evidence == policy.Unchecked && previous.Rank == t.ID
	d := t.Engine.Dialect()
	switch {
	case r.Basis == SkipsCache && r.work.Readable(d) == 0:
		p.Tokens = 0
		p.Expected = 0
		p.Exact = true
	case r.Basis == StoredResponse && r.tokens > 0:
		p.Expected = r.expected
		p.assumeOnDevice(r.expected)
	case !r.Scores.Known():
	case t.Unindexed:
		p.Basis = NoEvents
	case !d.Has(r.needs):
		p.Pooled = r.Scores.InPool(t)
	default:
		p.Held = r.Scores.Of(t)
		p.Own = int(p.Held.Disk)
		p.Pooled = r.Scores.InPool(t)
		p.OwnDoubt = r.Scores.DoubtOf(t)
		p.PoolDoubt = r.Scores.DoubtOfPool(t)
		p.Tokens = p.Own
		p.Expected = p.Own
		p.Exact = !r.prefixOnly && !unchecked
		if loadsFromPool {
			p.Tokens = max(p.Own, p.Pooled)
			p.Expected = max(p.Own, r.estimated.InPool(t))
		}
		if unchecked {
			p.Expected = max(p.Expected, r.expected)
			p.assumeOnDevice(r.expected)
		}
	}
	p.Counted = p.Exact && r.counted == nil
	return p
}

// Counted returns the length of a prompt that was scored by its head, or 0 while that is unknown.
func (r *Result) Counted() int {
	if r.counted == nil {
		return 0
	}
	return int(r.counted.Load())
}

// assumeOnDevice takes the estimate for a conversation's latest turns, which its rank has just computed.
func (p *Prediction) assumeOnDevice(tokens int) {
	n := uint64(tokens)
	p.Held = api.Tiers{GPU: max(p.Held.GPU, n), CPU: max(p.Held.CPU, n), Disk: max(p.Held.Disk, n)}
}

func (r *Result) best() int { return max(r.Scores.Best(), r.expected) }

// DropScores frees what only a further attempt needs.
func (r *Result) DropScores() {
	r.Scores = fleet.Scores{}
	r.estimated = fleet.Scores{}
	for _, p := range r.parts {
		p.DropScores()
	}
	r.parts = nil
}

// Served records that the conversation is now cached on t.
func (r *Result) Served(t *scheduler.Target) {
	r.remember(t.ID)
	select {
	case <-r.served: // a gateway has used another engine
	default:
	}
	select {
	case r.served <- t.ID:
	default:
	}
}

// Measured replaces the estimated length of a prompt that t has served by the engine's count.
func (r *Result) Measured(t *scheduler.Target, tokens int) {
	if tokens != r.tokens {
		r.tokens = tokens
		r.keys = nil // a later request of the session may have gone elsewhere
		r.remember(t.ID)
	}
}

func (r *Result) remember(rank uint64) {
	if r.digest != 0 {
		r.scorer.memory.served(r.digest, turn{rank: rank, tokens: r.tokens})
	}
	for _, key := range r.keys {
		served := peers.Turn{Key: key, Rank: rank, Tokens: uint32(r.tokens)}
		r.scorer.Learn(served)
		if r.scorer.cfg.HasPeers {
			r.scorer.cfg.Announce(served)
		}
	}
}

// Check stops trusting a remembered prefix if the engine reports fewer cached tokens than it predicted.
func (r *Result) Check(p Prediction, cached int) {
	if p.Pooled <= p.Own { // a pool may lack a reply that its engine holds
		r.learnReply(cached)
	}
	if r.prefix != 0 && cached < p.Tokens {
		r.scorer.memory.contradict(r.prefix)
	}
}
