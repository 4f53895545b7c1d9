package queue

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// Shed sends one waiting request, even to a full rank, to free memory. That is the oldest request of the class that holds
// most. Such a flood may fill every rank that another request can use, so a request goes first if it is older and has an
// earlier turn.
func (q *Queue) Shed(now time.Duration) {
	c := q.sizes.first()
	for _, other := range q.sizes.items {
		if r := front(&other.waiting); r.added < front(&c.waiting).added && compareTurns(other, c) < 0 {
			q.force(now, r)
			return
		}
	}
	clock := c.level.clock
	if q.stance(now, c) == policy.Yielding && c.cold.Len() > 0 {
		q.spill(now, front(&c.cold))
	} else {
		q.force(now, front(&c.waiting))
	}
	// The request has jumped the line, so the other tenants' accounts must not follow. The class owes them at most the
	// time of its open requests.
	c.level.clock = max(clock, c.used-float64(c.requests)*q.meanTime/c.weight)
}

// spill sends a request that cannot stay at the router, and keeps the queues of most ranks short for the other clients.
// It takes the busiest rank that has less than an even part of all requests.
func (q *Queue) spill(now time.Duration, r *Request) {
	candidates := r.Host.Candidates(now)
	q.balancer.Discount(now, r.Prompt, candidates)
	requests := q.Len() * (q.cfg.Peers() + 1)
	for _, c := range candidates {
		requests += c.Load.Total().Requests
	}
	parts := q.floodedRanks(now, r.class, len(candidates))
	best := 0
	most := -1
	for i, c := range candidates {
		if n := c.Load.Total().Requests; n > most && n*parts < requests {
			best = i
			most = n
		}
	}
	q.send(now, r, candidates, best)
}

// floodedRanks returns how many of the ranks a class may fill. That is its share among the tenants that wait, so the
// ranks of a lone flood all finish together. One rank stays short for later requests that would go before the class.
func (q *Queue) floodedRanks(now time.Duration, c *class, ranks int) int {
	if slices.ContainsFunc(q.sizes.items, func(other *class) bool { return other.priority > c.priority }) {
		return 1
	}
	share := int(float64(ranks) * c.demand / c.level.demand)
	if c.priority < Normal || now < q.urgentUntil {
		share = min(share, ranks-1)
	}
	return max(share, 1)
}
