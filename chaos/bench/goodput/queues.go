package goodput

import (
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/queue"
)

// heldMemory is the bytes of bodies that a replica's queue holds at most, with the default of --body-memory.
const heldMemory = 40 << 20

// gaugeTick is the least time between two rounds of readings, as with the default of --probe-interval.
const gaugeTick = 500 * time.Millisecond

// queuedReplicas gives each replica the real package queue, and calls it as package scheduler does. A waiting request
// keeps the scores of its arrival.
type queuedReplicas struct {
	*replicas
	s       *simulation
	queues  []replicaQueue // as replicas.all
	waiters []*waiter      // by request, from its arrival to its end

	nextGauges time.Duration
}

type replicaQueue struct {
	*queue.Queue
	replica *replica
	changed bool // one of its requests has had a first token or has ended since the last Dispatch
}

// waiter is the queue.Host of a request.
type waiter struct {
	queue.Request
	router *queuedReplicas
	queue  *replicaQueue
	id     int
}

func newQueuedReplicas(s *simulation, r *replicas) *queuedReplicas {
	q := &queuedReplicas{replicas: r, s: s, waiters: make([]*waiter, len(s.requests))}
	for i := range r.all {
		at := &r.all[i]
		var ranks []*policy.Load
		for engine := range at.loads {
			ranks = append(ranks, &at.loads[engine])
		}
		cfg := queue.Config{
			Ranks: func() []*policy.Load { return ranks[:s.serving()] },
			Peers: func() int { return len(r.all) - 1 },
		}
		q.queues = append(q.queues, replicaQueue{Queue: queue.New(&at.LoadBalancer, cfg), replica: at})
	}
	return q
}

func (q *queuedReplicas) hold(now time.Duration, id int, scores []score) {
	w := q.waiters[id]
	if w == nil { // otherwise its engine has died
		t := q.accept(now, id, slices.Clone(scores))
		at := slices.IndexFunc(q.queues, func(rq replicaQueue) bool { return rq.replica == t.replica })
		w = &waiter{router: q, queue: &q.queues[at], id: id}
		w.Request = queue.Request{Terms: q.terms(id), Prompt: t.prompt, Arrival: now, Bytes: bytesPerToken * q.requests[id].input, Host: w}
		q.waiters[id] = w
	}
	w.queue.Add(now, &w.Request)
	for w.queue.Bytes() > heldMemory {
		w.queue.Shed(now)
	}
}

func (q *queuedReplicas) terms(id int) queue.Terms {
	g := q.s.groupOf(id)
	terms := queue.Terms{Tenant: strconv.Itoa(g.tenant), Weight: g.weight}
	if g.flex {
		terms.Priority = queue.Low
	}
	if q.s.stated != "" {
		terms.Deadline = q.s.firstTokenTarget(id)
	}
	if q.s.stated == paceStated {
		terms.Pace = q.s.outputTarget(id) / time.Duration(q.requests[id].output)
	}
	return terms
}

func (q *queuedReplicas) release(now time.Duration) time.Duration {
	wake := queue.Never
	if now >= q.nextGauges {
		q.readGauges(now)
	}
	for i := range q.queues {
		rq := &q.queues[i]
		if rq.Len() > 0 && (rq.changed || rq.Next() <= now) {
			q.receive(now, rq.replica)
			rq.Dispatch(now)
		}
		rq.changed = false
		wake = min(wake, rq.Next())
	}
	return wake
}

// readGauges gives the replicas the engines' counts that they ask for.
func (q *queuedReplicas) readGauges(now time.Duration) {
	q.nextGauges = now + gaugeTick
	for i := range q.all {
		at := &q.all[i]
		q.receive(now, at)
		for engine, e := range q.s.engines {
			if k := &at.loads[engine]; k.WantsGauge(now) {
				running, waiting := e.Requests()
				at.Gauge(now, k, running, waiting)
			}
		}
	}
}

func (q *queuedReplicas) firstToken(now time.Duration, id, engine int) {
	q.replicas.firstToken(now, id, engine)
	q.waiters[id].queue.changed = true
}

func (q *queuedReplicas) finish(now time.Duration, id, engine, cached int) {
	t, r := &q.tickets[id], &q.requests[id]
	used := t.replica.EngineTime(&t.booking, r.output*r.sequences())
	q.replicas.finish(now, id, engine, cached)
	q.waiters[id].done(used)
	q.waiters[id] = nil
}

func (q *queuedReplicas) abandon(now time.Duration, id, engine int) {
	q.replicas.abandon(now, id, engine)
	q.waiters[id].done(policy.Spent{})
}

func (w *waiter) done(engineTime policy.Spent) {
	w.queue.Done(&w.Request, engineTime)
	w.queue.changed = true
}

func (w *waiter) Candidates(now time.Duration) []policy.Candidate {
	return w.router.list(now, &w.router.tickets[w.id])
}

func (w *waiter) Send(now time.Duration, candidates []policy.Candidate, engine int) {
	w.router.book(now, &w.router.tickets[w.id], candidates, engine)
	w.router.s.dispatch(now, w.id, engine)
}

func (w *waiter) Refuse(now time.Duration, why *queue.Refusal) {
	w.router.waiters[w.id] = nil
	w.router.s.refuse(now, w.id, why.RetryAfter)
}
