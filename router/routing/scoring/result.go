package scoring

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// Result holds the scores of a request, and what must be remembered once a rank serves it. It does not keep the
// body.
type Result struct {
	Basis  string
	Scores fleet.Scores

	estimated  fleet.Scores // Scores, plus what the pools are assumed to hold beyond a remembered prefix
	atHome     hostEstimate
	prefixOnly bool            // the scores cover only the beginning of the prompt
	needs      request.Dialect // the scores hold only for engines with these traits
	scorer     *Scorer
	digest     uint64   // the key under which this router remembers the serving rank; 0 = none
	opening    uint64   // the key of the whole conversation at this router; 0 = none
	keys       []uint64 // the keys under which all routers remember that rank
	tokens     int      // the prompt's length, counted or derived from an earlier turn; 0 = unknown
	expected   int      // the estimated hit at the conversation's home, after scoring by a prefix or by a stored response
	reply      reply
	prefix     uint64        // the digest of the prefix that was scored; 0 = none
	served     chan uint64   // receives the serving rank, which starts the tokenizing in the background; may be nil
	counted    *atomic.Int64 // see Counted; nil unless the prompt was scored by its head
	work       request.Work
	uncounted  *client.Query // see Chosen; may be nil

	// If several models serve the name, the request's own result has only Basis and parts.
	parts      []part
	bestOfName int // in each part: the longest hit of any model with this name
}

// Prediction is the cache hit that a request is expected to get on one rank.
type Prediction struct {
	Basis       string
	Tokens      int  // the index's score: Own, or a longer prefix that the rank loads or pulls; -1 = unknown
	Own, Pooled int  // the scores of the rank's own cache and of its pool
	Expected    int  // Tokens, plus an estimate for the turns after a remembered prefix
	Best        int  // the highest Expected of any rank; 0 if unknown
	BestOfModel int  // like Best, but only among the ranks of the same model
	Prompt      int  // the length of the whole prompt, which is an estimate unless Counted is set
	Exact       bool // Tokens is a score of the whole prompt
	Counted     bool

	// Held is the part of Expected that the rank holds itself, by tier. Pulled is the last part, which it pulls from
	// its source. The rest is in the rank's pool.
	Held   api.Tiers
	Pulled int
	// Offered is the prefix of the source that the request names, even if the pull is not expected to arrive.
	Offered int

	OwnDoubt, PoolDoubt, SourceDoubt fleet.Doubt // the index's doubts about Own, Pooled and Offered
}

// Predict returns the prediction for a booking of q.
func (r *Result) Predict(q *scheduler.Request, b *scheduler.Booking) Prediction {
	t := &b.Target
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
		if b.LoadsRemote {
			p.Tokens = max(p.Own, p.Pooled)
			p.Expected = max(p.Own, r.estimated.InPool(t))
		}
		if unchecked {
			p.Expected = max(p.Expected, r.expected)
			p.assumeOnDevice(r.expected)
		}
		if b.Source != nil {
			r.addPull(&p, b)
		}
	}
	p.Counted = p.Exact && r.counted == nil
	return p
}

// Counted returns the exact length of a prompt that was scored by its head, or 0 until the whole prompt is
// tokenized.
func (r *Result) Counted() int {
	if r.counted == nil {
		return 0
	}
	return int(r.counted.Load())
}

// assumeOnDevice raises Held to the given tokens. A conversation's rank has just computed the latest turns, so
// they are assumed to be in device memory.
func (p *Prediction) assumeOnDevice(tokens int) {
	n := uint64(tokens)
	p.Held = api.Tiers{GPU: max(p.Held.GPU, n), CPU: max(p.Held.CPU, n), Disk: max(p.Held.Disk, n)}
}

func (r *Result) best() int { return max(r.Scores.Best(), r.expected) }

// DropScores frees the scores, which only a further attempt would need.
func (r *Result) DropScores() {
	r.Scores = fleet.Scores{}
	r.estimated = fleet.Scores{}
	for _, p := range r.parts {
		p.DropScores()
	}
	r.parts = nil
}

// Served records that the conversation is now cached on t, and lets any tokenizing in the background begin.
func (r *Result) Served(t *scheduler.Target) {
	r.remember(t.ID)
	if r.opening != 0 {
		r.scorer.latest.Put(r.opening, latestTurn{t.ID, time.Now().Unix()})
	}
	select {
	case <-r.served: // drop an earlier rank, because a gateway has used another engine
	default:
	}
	select {
	case r.served <- t.ID:
	default:
	}
}

// Measured replaces the remembered estimate of the prompt's length by the count of the engine that served it on t.
func (r *Result) Measured(t *scheduler.Target, tokens int) {
	if tokens != r.tokens {
		r.tokens = tokens
		r.keys = nil // keep the shared keys as they are: a later request of the session may have gone elsewhere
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

// Check compares a prediction with the cached tokens that the engine reported. If the engine hit less than the
// score of a remembered prefix, that prefix is no longer trusted.
func (r *Result) Check(p Prediction, cached int) {
	if max(p.Pooled, p.Offered) <= p.Own { // a remote hit shows nothing here, because a lower tier may lack a reply that its engine holds
		r.learnReply(cached)
	}
	if r.prefix != 0 && cached < p.Tokens && p.Pulled == 0 { // a failed pull says nothing about the prefix
		r.scorer.memory.contradict(r.prefix)
	}
}
