package scoring

import (
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// mayPull reports whether the request may name a source to any rank of its model. One for an adapter may not: two
// engines may have read the adapter's path before and after an update, and only their base weights are compared.
func (p *pass) mayPull() bool {
	return !p.FixedBody && p.Model.Lora == "" && p.Fleet.Pulls(p.Model.Base) && p.Fields.MayPull(p.Path, p.Work)
}

// hostEstimate is what a conversation's home is assumed to hold in host memory, after scoring by a remembered prefix.
type hostEstimate struct {
	rank   int32 // Target.Index
	tokens int   // 0 = nothing is assumed
}

// estimateHost assumes that a home with all queried tokens in host memory holds its previous prompt there, up to end.
func (r *Result) estimateHost(home *scheduler.Target, queried, end int) {
	if r.Scores.Pullable() && r.Scores.InHostMemory(home) >= queried {
		r.atHome = hostEstimate{home.Index, max(queried, end)}
	}
}

// holdings implements scheduler.Request.Holdings.
func (r *Result) holdings(dst []policy.Holding) []policy.Holding {
	dst = r.Scores.Holdings(dst)
	if r.atHome.tokens > 0 {
		dst[r.atHome.rank] = policy.Holding{Longest: int32(max(r.atHome.tokens, r.expected)), Host: int32(r.atHome.tokens)}
	}
	return dst
}

// addPull adds the pull of a booking to the prediction for its rank. The offer's own numbers do not serve, because they
// are scaled if several models serve the name.
func (r *Result) addPull(p *Prediction, b *scheduler.Booking) {
	source := b.Source
	scored := r.Scores.InHostMemory(source)
	p.Offered = scored
	if source.Index == r.atHome.rank {
		p.Offered = max(scored, r.atHome.tokens)
	}
	p.SourceDoubt = r.Scores.DoubtOf(source)
	if b.Pull.Expected {
		p.Pulled = max(p.Offered-p.Expected, 0)
		p.Tokens = max(p.Tokens, scored)
		p.Expected += p.Pulled
	}
}
