package scoring

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// setPrevious tells the policy which rank served the request's conversation, and how far the scores confirm that.
// The argument tokenized says that the scores come from this request's own tokens. If nothing shows where the
// conversation is, its hash places it.
func (p *pass) setPrevious(tokenized bool) {
	prompt := p.q.Prompt
	home := p.home()
	switch {
	case tokenized && (p.informed || p.outscored(home)):
		if !p.known.sessionOnly {
			prompt.Previous = policy.Turn{Rank: p.known.rank, Tokens: cmp.Or(p.known.tokens, p.previousTokens(), prompt.Tokens)}
		}
		if home != nil && p.out.Scores.MayBeLow(home) {
			prompt.Previous.Evidence = policy.Marked
		}
	case home != nil && p.known.sessionOnly && !p.informed:
		prompt.Home = p.known.rank
	case home != nil:
		prompt.Previous = policy.Turn{Rank: p.known.rank, Tokens: p.previousTokens(), Evidence: policy.Unchecked}
		if !p.informed {
			prompt.Home = p.known.rank
		}
	case !p.informed:
		p.placeByHash()
	}
}

// outscored reports whether another rank holds more than the conversation's home, by scores that end at the
// prompt's first image.
func (p *pass) outscored(home *scheduler.Target) bool {
	if home == nil || home.Unindexed || p.out.Basis != Prefix || p.out.Scores.MayBeLow(home) {
		return false
	}
	return p.out.Scores.BestOwn() > int(p.out.Scores.Of(home).Disk)
}

// A later turn of an unknown conversation suggests that another router, which is not a peer, served the earlier
// turns. otherRoutersFor is how long such a router is then assumed to exist.
const otherRoutersFor = 10 * time.Minute

// placeByHash routes an unknown conversation without scores by its hash, so that every router chooses the same
// rank.
//
// Hashing spreads the load unevenly. A conversation that opens with an image therefore yields to load sooner, and
// its rank is remembered instead, as long as no other router seems to depend on the hash.
func (p *pass) placeByHash() {
	prompt := p.q.Prompt
	prompt.Conversation = p.Fields.Conversation(p.Path, p.Session)
	if Failed(p.out.Basis) {
		return
	}
	if p.history.OpensWithMedia {
		now := time.Now()
		if p.history.Last().Replies > 0 {
			p.hashUntil.Store(now.Add(otherRoutersFor).Unix())
		}
		prompt.Even = now.Unix() > p.hashUntil.Load()
	}
	// Remember nothing, so that all routers keep following the hash. But the hash of a conversation that begins during a
	// gradual drain may select the draining rank, which would then get the next turn.
	if !prompt.Even && !p.q.Stays {
		p.out.digest = 0
		p.out.keys = nil
	}
}
