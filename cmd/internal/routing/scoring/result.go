package scoring

import (
	"github.com/kvcluster/kvcluster/cmd/internal/routing/dialect"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/fleet"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scheduler"
)

// Result is the scores of a request. It does not keep the body.
type Result struct {
	Basis  string
	Scores fleet.Scores

	prefixOnly bool            // the scores cover only the beginning of the prompt
	needs      dialect.Dialect // they hold only for engines with these traits
	native     bool            // the request is for /generate
	memory     *memory
	keys       []uint64        // under which its rank is remembered
	prefix     uint64          // the digest of the prefix that was scored; 0 = none
	served     chan<- struct{} // starts a refresh; may be nil
}

// Prediction is what a request will find on one rank.
type Prediction struct {
	Basis    string
	Tokens   int  // that the index reports; -1 = unknown
	Expected int  // Tokens, plus an estimate for the turns after a remembered prefix
	Exact    bool // Tokens is a score of the whole prompt
}

// Predict returns the prediction for a target of q.
func (r *Result) Predict(q *scheduler.Request, t *scheduler.Target) Prediction {
	p := Prediction{Basis: r.Basis, Tokens: -1, Expected: -1}
	d := t.Engine.Dialect()
	rankIgnored := r.native && t.RankHeader != "" && d.Has(dialect.GenerateIgnoresRank)
	switch {
	case !r.Scores.Known():
	case t.Unindexed:
		p.Basis = NoEvents
	case d.Has(r.needs) && !rankIgnored:
		p.Tokens = int(r.Scores.Of(t).Disk)
		p.Exact = !r.prefixOnly && t.ID != q.Holder
		p.Expected = p.Tokens
		if r.prefix != 0 && t.ID == q.Holder {
			p.Expected = max(p.Tokens, q.Held)
		}
	}
	return p
}

// Served records that the conversation is now cached on t.
func (r *Result) Served(t *scheduler.Target) {
	if r.keys != nil {
		r.memory.served(t.ID, r.keys...)
	}
	select {
	case r.served <- struct{}{}:
	default:
	}
}

// Check stops trusting a remembered prefix if the engine reports fewer cached tokens than it predicted.
func (r *Result) Check(p Prediction, cached int) {
	if r.prefix != 0 && cached < p.Tokens {
		r.memory.contradict(r.prefix)
	}
}
