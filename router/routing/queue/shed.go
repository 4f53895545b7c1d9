package queue

import (
	"math"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const (
	// A request can no longer be refused inside an engine, so its deadline must allow shedMargin times its
	// expected wait there.
	shedMargin = 2
	// countWindow is the decay constant of a fadingCount. A flood commits ranks for minutes, so a moment's wait of the
	// other tenants must not decide how many.
	countWindow = 30 * time.Second
)

// Shed ends one request's wait, to free memory. It takes the class that holds most, and refuses its newest request if
// that would miss its deadline. Otherwise it sends the oldest, even to a full rank. Such a flood may fill every rank that
// another request can use, so it passes no older request of a class that precedes it and has long found no room.
func (q *Queue) Shed(now time.Duration) {
	c := q.sizes.first()
	if r := c.waiting.Back().Value.(*Request); r.Deadline > 0 && now+shedMargin*q.floodTime(now, c) > r.deadline() {
		q.refuse(now, r)
		return
	}
	oldest := front(&c.waiting).added
	for _, other := range q.sizes.items {
		if since := other.foundRoom; now-since >= countWindow && precedes(other, c) && front(&other.waiting).added < oldest {
			q.force(now, front(&other.waiting))
			other.foundRoom = since // the class still finds no room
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

// precedes reports whether a class goes before a flood. A newcomer has no account yet, and a flood with a new tenant for
// each request would always have the earliest turn.
func precedes(c, flood *class) bool {
	return compareTurns(c, flood) < 0 || flood.newcomer && c.priority == flood.priority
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

// floodTime returns how long a class's open requests take on the ranks that it may fill. Many small classes share
// their ranks, so the time is at least that of all requests of the priority on all ranks.
func (q *Queue) floodTime(now time.Duration, c *class) time.Duration {
	ranks := max(len(q.ranks), 1)
	perRank := max(float64(c.requests)/float64(q.floodedRanks(now, c, ranks)), c.level.recent.count/float64(ranks))
	return seconds(perRank * float64(q.cfg.Peers()+1) * q.meanTime)
}

// floodedRanks returns how many of the ranks a class may fill. The other tenants keep their share, but only as many
// ranks as they have needed lately. A request cannot leave an engine's queue, so further ranks would idle until the
// flood has ended.
func (q *Queue) floodedRanks(now time.Duration, c *class, ranks int) int {
	capacity := policy.UsageOf(q.ranks, now).Usual.Capacity()
	needed := func(requests float64) int {
		switch {
		case capacity > 0:
			return int(math.Ceil(requests * float64(q.cfg.Peers()+1) / capacity))
		case q.sizes.Len() > 1: // only their wait shows that they need more
			return int(math.Ceil(requests))
		}
		return 0
	}
	higher := 0.0
	for priority, l := range q.levels {
		if priority > c.priority {
			higher += l.recent.mean(now)
		}
	}
	left := ranks - needed(higher)
	share := int(math.Round(float64(left) * c.weight / c.level.weight))
	flooded := max(share, left-needed(c.level.recent.mean(now)-c.recent.mean(now)))
	if c.priority < Normal || now < q.urgentUntil { // one rank stays short for later requests that would go first
		flooded = min(flooded, ranks-1)
	}
	return max(flooded, 1)
}

// fadingCount is a count, with its recent mean.
type fadingCount struct {
	count   float64
	lag     float64 // by which the mean was below the count at the last change
	changed time.Duration
}

func (f *fadingCount) mean(now time.Duration) float64 {
	return f.count - f.lag*math.Exp(float64(f.changed-now)/float64(countWindow))
}

func (f *fadingCount) add(now time.Duration, n float64) {
	f.lag = f.count + n - f.mean(now)
	f.count += n
	f.changed = now
}
