package queue

import (
	"cmp"
	"container/list"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const (
	// A tenant that has used less than its share may be ahead of the others by headStart mean requests. It counts
	// as light while it has half of that left.
	headStart = 16
	// contestFor is how long a client is expected to send further requests.
	contestFor = time.Minute
	// maxIdle bounds the classes without requests, because clients can make up priorities.
	maxIdle = 4096
	// memory is the number of requests that the queue's means cover.
	memory = 32
)

type classKey struct {
	priority Priority
	tenant   string
}

// class is one tenant's requests of one priority. It outlasts them by contestFor, so that a tenant with short requests
// still counts as a competitor between them, and a pause clears no tenant's account.
type class struct {
	classKey
	level  *level
	listed bool
	weight float64
	// used is the class's engine time, divided by its weight. The class with the least has the next turn.
	used     float64
	promised float64     // what the parked requests will add to used
	requests int         // waiting or in flight
	recent   fadingCount // of requests
	newcomer bool        // none of the class's requests has ended yet

	inIdle    *list.Element // in Queue.idle, while the class has no request
	idleSince time.Duration

	waiting    list.List // of *Request, oldest first
	warm, cold list.List // the waiting requests that are not parked
	bytes      int       // of the waiting requests
	demand     float64   // the weight while requests wait; otherwise 0

	spent policy.Spent // fading sums over the ended requests

	// While requests wait, one is sent every interval seconds. The last was sent at advanced, or the wait began then.
	interval float64
	advanced time.Duration
	// foundRoom is advanced, without the requests that Shed has sent ahead of a flood.
	foundRoom time.Duration

	turnPosition, sizePosition int
}

// level is the classes of one priority.
type level struct {
	classes int
	recent  fadingCount // the sum of class.requests
	weight  float64     // of the classes with requests
	demand  float64     // the sum of class.demand
	clock   float64     // the highest class.used at which a request was sent
}

// compareTurns orders classes by priority, and then by the engine time that they have used.
func compareTurns(a, b *class) int {
	return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.used, b.used))
}

func (c *class) inLine() int { return c.warm.Len() + c.cold.Len() }

// join adds a request to its class, and notes who competes for the engines.
func (q *Queue) join(now time.Duration, r *Request) {
	q.forgetIdle(now)
	key := classKey{r.Priority, r.Tenant}
	c := q.classes[key]
	if c == nil {
		c = q.newClass(key)
	}
	if c.inIdle != nil {
		q.idle.Remove(c.inIdle)
		c.inIdle = nil
	}
	c.listed = r.Listed
	if c.requests > 0 {
		c.level.weight -= c.weight
	}
	c.weight = cmp.Or(r.Weight, 1)
	c.level.weight += c.weight
	c.requests++
	c.recent.add(now, 1)
	c.level.recent.add(now, 1)
	r.class = c
	if c.waiting.Len() == 0 { // a tenant saves up no turns while it sends nothing
		c.used = max(c.used, c.level.clock-q.headStart(c))
	}
	if c.newcomer && c.requests > headStart/2 { // a flood needs no head start, and must not count as light
		c.used = max(c.used, c.level.clock)
	}
	if r.Priority >= q.highest || now >= q.highestUntil {
		q.highest = r.Priority
		q.highestUntil = now + contestFor
	}
	if q.stance(now, c) == policy.Urgent {
		q.urgentUntil = now + contestFor
	}
}

func (q *Queue) newClass(key classKey) *class {
	l := q.levels[key.priority]
	if l == nil {
		l = new(level)
		q.levels[key.priority] = l
	}
	l.classes++
	c := &class{classKey: key, level: l, used: math.Inf(-1), newcomer: true}
	q.classes[key] = c
	return c
}

// leave takes a request out of its class.
func (q *Queue) leave(r *Request) {
	c := r.class
	r.class = nil
	r.state = outside
	c.requests--
	c.recent.add(q.sweptAt, -1)
	c.level.recent.add(q.sweptAt, -1)
	c.newcomer = false
	if c.requests == 0 {
		c.level.weight -= c.weight
		c.idleSince = q.sweptAt
		c.inIdle = q.idle.PushBack(c)
	}
}

// forgetIdle drops the classes that have had no request for contestFor.
func (q *Queue) forgetIdle(now time.Duration) {
	q.sweptAt = now
	for q.idle.Len() > 0 {
		c := q.idle.Front().Value.(*class)
		if now-c.idleSince < contestFor && q.idle.Len() <= maxIdle {
			return
		}
		q.idle.Remove(c.inIdle)
		delete(q.classes, c.classKey)
		c.level.classes--
		if c.level.classes == 0 {
			delete(q.levels, c.priority)
		}
	}
}

func (q *Queue) headStart(c *class) float64 { return headStart * q.meanTime / c.weight }

// stance returns how a class's requests relate to those of the other clients.
func (q *Queue) stance(now time.Duration, c *class) policy.Stance {
	shared := c.level.classes > 1
	light := c.used <= c.level.clock-q.headStart(c)/2
	switch {
	case c.priority < q.highest && now < q.highestUntil, shared && !light:
		return policy.Yielding
	case shared || len(q.levels) > 1:
		return policy.Urgent
	}
	return policy.Alone
}

// charge adds engine time to a class. The time is negative if a request has used less than was expected. The other
// tenants have been moved up to the expected time meanwhile, so such a refund gives no more than a head start.
//
// A tenant that is alone takes no other's time, and is not charged. Otherwise a batch that begins beside steady chats
// would go before them for its whole head start.
func (q *Queue) charge(c *class, seconds float64) {
	if c.level.classes == 1 {
		c.used = math.Inf(-1)
	}
	c.used = max(c.used+seconds/c.weight, c.level.clock-q.headStart(c))
	if c.inLine() > 0 {
		q.turns.moved(c)
	}
}

// nextTurn returns the Request.turn of a request that is parked now. A tenant that is alone is not charged, so its turns
// would never advance, and a request that was parked behind many others would stay behind all later ones. Its requests
// therefore have equal turns, and leave a lane in order of arrival.
func (c *class) nextTurn() float64 {
	if c.level.classes == 1 {
		return c.level.clock
	}
	return c.used + c.promised/c.weight
}

// expectedWait returns how long a request would wait behind the class's other requests, by the class's recent
// progress.
func (c *class) expectedWait(now time.Duration, r *Request) time.Duration {
	ahead := c.waiting.Len() - 1
	if r.warmth == warm {
		ahead -= c.cold.Len()
	}
	if ahead <= 0 {
		return 0
	}
	return max(seconds(float64(ahead)*c.interval), now-c.advanced)
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// Backlogs returns a row for each class with waiting requests, without its Model.
func (q *Queue) Backlogs(now time.Duration) (rows []Backlog) {
	for _, c := range q.sizes.items {
		rows = append(rows, Backlog{
			Priority: c.priority,
			Tenant:   c.tenant,
			Listed:   c.listed,
			Requests: c.waiting.Len(),
			Oldest:   now - front(&c.waiting).added,
		})
	}
	return rows
}

// front returns the first request of a list, or nil.
func front(l *list.List) *Request {
	if l.Len() == 0 {
		return nil
	}
	return l.Front().Value.(*Request)
}

// claim returns the policy.Prompt.Claim of a request that is sent now. A router where few tenants wait thus leaves room
// to the routers where the others do. Counts of requests would not do, because tenants' requests differ in cost.
func (c *class) claim() int64 {
	part := 1.0 / memory // until a request has ended
	if c.spent.All > 0 {
		part = min(c.spent.Own/c.spent.All, 1)
	}
	waiting := max(c.level.demand-c.demand, 0) + c.weight
	return max(int64(policy.ClaimUnit*part/waiting), 1)
}
