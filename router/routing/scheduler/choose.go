package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// shortlist holds the ranks among which the policy decides. The scheduler reuses one shortlist, so a decision
// allocates nothing in proportion to the fleet.
type shortlist struct {
	balancer   *policy.LoadBalancer
	targets    []*Target
	candidates []policy.Candidate // one for each of targets
	credit     []Credit           // by Target.Index
	holdings   policy.Holdings    // likewise
	readings   uint64             // counts the changes of holdings
	failing    []*health.Share    // the ranks of the best condition that have recent failures, even if they were dropped from targets
	cleared    []*Target          // the ranks that are suspect only for a clear, even if they were dropped from targets
}

func (t *Target) condition(now time.Duration) health.Condition {
	switch h := &t.state.health; {
	case h.State() == health.Down && t.Engine.Frozen.Load():
		return health.Frozen
	case h.State() == health.Down && t.Engine.Down.Load():
		return health.Unresponsive
	default:
		return h.Condition(now)
	}
}

// available reports whether any target that passes the filter is healthy enough to take the request.
func (r *Request) available(now time.Duration, passes func(*Target) bool) bool {
	best := health.Frozen
	passing := health.Frozen + 1
	for _, t := range r.Targets {
		best = min(best, t.condition(now))
		if passes(t) {
			passing = min(passing, t.condition(now))
		}
		if passing == health.InService {
			break
		}
	}
	return passing.Available(best)
}

// build lists the healthiest of the targets, with their scores and load. It changes no rank.
func (l *shortlist) build(r *Request, targets []*Target, now time.Duration) {
	if r.Credits != nil {
		l.credit = r.Credits(l.credit)
	}
	failureRates := l.listHealthiest(r, targets, now)
	policy.AssumePrevious(r.Prompt, l.candidates)
	if key := r.Prompt.Adapter; key != 0 {
		for i, t := range l.targets {
			c := &l.candidates[i]
			c.Adapter = t.state.adapters.State(key, t.Engine.AdapterSlots(), c.Cached > 0)
		}
	}
	if r.PoolCredits != nil {
		l.credit = r.PoolCredits(l.credit)
		policy.CreditPool(r.Prompt, l.candidates, func(i int) int {
			if index := l.targets[i].Index; index != unscored {
				return int(l.credit[index].Cached)
			}
			return 0
		})
	}
	if r.Holdings != nil {
		l.holdings.Read(r.Holdings)
		l.readings++
		l.balancer.CreditPeers(l.candidates, func(i int) policy.Offer { return l.offer(now, l.targets[i]) })
	}
	if failureRates > 0 {
		l.limitShares(r, failureRates/float64(len(l.candidates)), now)
	}
	if r.Mixed != 0 {
		l.shareWithUnindexed(r)
	}
}

// shareWithUnindexed decides whether a request goes to a rank without scores, or to the ranks with scores.
//
// The policy cannot decide that, because an unindexed rank would lose every comparison of cached tokens. Instead,
// each unindexed rank gets the new conversations that it would get in a fleet without any scores, within the same
// load bound. A known conversation stays on its side, so an event stream that fails or recovers moves no
// conversation.
func (l *shortlist) shareWithUnindexed(r *Request) {
	conversation := policy.Prompt{Conversation: r.Mixed}
	known := cmp.Or(r.Prompt.Previous.Rank, r.Prompt.Home)
	if slices.ContainsFunc(l.targets, func(t *Target) bool { return t.ID == known }) {
		conversation.Home = known
	}
	if home, ok := policy.Home(&conversation, l.candidates); ok {
		unindexed := l.targets[home].Unindexed
		l.keep(func(i int, t *Target) bool { return i == home || !unindexed && !t.Unindexed })
	}
}

// listHealthiest lists the targets with the best health condition, and returns the sum of their failure rates.
func (l *shortlist) listHealthiest(r *Request, targets []*Target, now time.Duration) (failureRates float64) {
	listed := slices.Grow(l.targets[:0], len(targets))[:len(targets)]
	candidates := slices.Grow(l.candidates[:0], len(targets))[:len(targets)]
	n := 0
	best := health.Frozen + 1
	l.cleared = nil
	for _, t := range targets {
		h := &t.state.health
		condition := health.InService
		if h.State() != health.Serving { // spares a healthy rank the call
			condition = t.condition(now)
			if h.OnlyCleared() {
				l.cleared = append(l.cleared, t)
			}
		}
		if condition > best {
			continue
		}
		if condition < best {
			n = 0
			best = condition
			failureRates = 0
			l.failing = l.failing[:0]
		}
		if rate := h.FailureRate(); rate > 0 {
			failureRates += rate
			l.failing = append(l.failing, &h.Share)
		}
		c := &candidates[n] // assigning fields in place spares a copy
		*c = policy.Candidate{}
		listed[n] = t
		c.Load = &t.state.load
		c.ID = t.ID
		if r.Credits != nil && t.Index != unscored {
			credit := l.credit[t.Index]
			c.Cached = int(credit.Cached)
			c.Junction = credit.Junction
			c.Held = credit.Held
		}
		n++
	}
	l.targets = listed[:n]
	l.candidates = candidates[:n]
	return failureRates
}

// limitShares drops the ranks that have recently failed this very request, and the failing ranks that have had
// their share of requests (health.Share). A few failures may be the clients' fault, so a rank still gets the
// requests that it caches best, until it keeps failing.
func (l *shortlist) limitShares(r *Request, meanFailureRate float64, now time.Duration) {
	n := len(l.targets)
	elsewhere := 0
	for i, t := range l.targets {
		if !t.state.health.Spent(meanFailureRate, n) {
			elsewhere = max(elsewhere, l.candidates[i].Cached)
		}
	}
	home, hasHome := policy.Home(r.Prompt, l.candidates)
	l.keep(func(i int, t *Target) bool {
		h := &t.state.health
		if h.FailureRate() == 0 {
			return true
		}
		if h.HasFailed(now, r.Fingerprint) {
			return false
		}
		needed := l.candidates[i].Cached > elsewhere || hasHome && i == home
		return needed && !h.KeepsFailing() || !h.Spent(meanFailureRate, n)
	})
}

// keep drops the ranks that are not wanted, unless no rank would remain.
func (l *shortlist) keep(wanted func(int, *Target) bool) {
	kept := 0
	for i, t := range l.targets {
		if wanted(i, t) {
			l.targets[kept] = t
			l.candidates[kept] = l.candidates[i]
			kept++
		}
	}
	if kept > 0 {
		l.targets = l.targets[:kept]
		l.candidates = l.candidates[:kept]
	}
}
