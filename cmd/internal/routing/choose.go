package routing

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
)

// shortlist holds the ranks among which the policy decides. It is reused under Core.mu, so a
// decision allocates nothing in proportion to the fleet.
type shortlist struct {
	targets    []*target
	candidates []policy.Candidate // of each target
	credit     []int32            // by target.index
}

// standing runs for every candidate in every decision, so a healthy one skips the call and the
// cache misses of both healths. The caller holds Core.mu.
func (t *target) standing(now time.Duration) standing {
	if t.state.wellWith == t.engine && t.streamErr == "" {
		return inService
	}
	return t.assess(now)
}

func (t *target) assess(now time.Duration) standing {
	e, s := t.engine, t.state
	if e.health.well(now) && s.health.well(now) {
		if s.wellWith = e; !slices.Contains(e.wellRanks, s) {
			e.wellRanks = append(e.wellRanks, s)
		}
	}
	worst := max(e.health.standing(now), s.health.standing(now))
	if t.streamErr != "" {
		return max(worst, streamDead)
	}
	return worst
}

// ailing returns the rank's health for a change that may worsen it.
func (s *rankState) ailing() *health {
	s.wellWith = nil
	return &s.health
}

// ailing returns the engine's health for a change that may worsen it.
func (e *engine) ailing() *health {
	for _, s := range e.wellRanks {
		s.wellWith = nil
	}
	e.wellRanks = nil
	return &e.health
}

// shortlistLocked returns the healthiest of targets that may take the request, with their scores
// and load. The result is valid until the next call.
func (r *Route) shortlistLocked(targets []*target, now time.Duration) *shortlist {
	c := r.core
	c.countPeersLocked()
	s, best, failureRates := &c.shortlist, unresponsive, 0.0
	s.targets, s.candidates, s.credit = s.targets[:0], slices.Grow(s.candidates[:0], len(targets)), r.scores.credits(s.credit)
	for _, t := range targets {
		standing := t.standing(now)
		if standing > best {
			continue
		}
		if standing < best {
			s.targets, s.candidates, best, failureRates = s.targets[:0], s.candidates[:0], standing, 0
		}
		cached := 0
		if r.scores.known() {
			cached = int(s.credit[t.index])
		}
		failureRates += t.state.share.failureRate
		s.targets = append(s.targets, t)
		s.candidates = s.candidates[:len(s.targets)] // assigning fields in place spares a copy
		k := &s.candidates[len(s.targets)-1]
		*k = policy.Candidate{}
		k.Load, k.Cached, k.ID = &t.state.load, cached, t.id
	}
	if failureRates > 0 {
		r.limitShares(s, failureRates/float64(len(s.targets)), now)
	}
	return s
}

// limitShares drops the ranks that have failed this very request, and those that have had their
// share. A few failures may be the clients' fault, so they do not cost a conversation its cache.
func (r *Route) limitShares(s *shortlist, meanFailureRate float64, now time.Duration) {
	n, elsewhere := len(s.targets), 0
	for i, t := range s.targets {
		if t.state.share.failureRate > 0 {
			t.state.share.passedOver++
		}
		if !t.state.share.spent(meanFailureRate, n) {
			elsewhere = max(elsewhere, s.candidates[i].Cached)
		}
	}
	home, hasHome := policy.Home(r.prompt, s.candidates)
	kept := 0
	for i, t := range s.targets {
		if share := &t.state.share; share.failureRate > 0 {
			needed := share.streak < suspectAfter && (s.candidates[i].Cached > elsewhere || hasHome && i == home)
			if share.hasFailed(now, r.fingerprint) || !needed && share.spent(meanFailureRate, n) {
				continue
			}
		}
		s.targets[kept], s.candidates[kept] = t, s.candidates[i]
		kept++
	}
	if kept > 0 {
		s.targets, s.candidates = s.targets[:kept], s.candidates[:kept]
	}
}

// countPeersLocked brings the other replicas' work up to date.
func (c *Core) countPeersLocked() {
	c.peers.Changes(func(rank peers.Rank, work policy.Work) {
		if state := c.ranks[targetKey{rank.Worker, rank.Rank}]; state != nil {
			c.ledger.SetPeers(c.now(), &state.load, work)
		}
	})
}
