package goodput

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

const (
	// llm-d holds requests while the mean engine has this many waiting, or uses this share of its KV memory.
	llmdWaiting, llmdUsage = 5, 0.95
	// Dynamo holds requests while each engine has this many passes of prefill pending. It has no default.
	dynamoPasses = 1
)

// rivalQueue puts a rival's published queue in front of its formula, set up as its operator would. All three serve
// flex last, score a request when they release it, and refuse one whose deadline has passed.
//
//   - llm-d serves the tenants in turn, request by request. Here its scrapes of the engines are never out of date.
//   - Dynamo serves the tenants in turn by uncached tokens and weight. It sees every first token.
//   - smg serves in order of arrival. Its limit is the requests of mean size that the fleet runs at once.
type rivalQueue struct {
	*formula
	s      *simulation
	limit  int     // smg's
	lines  []line  // by group
	turn   float64 // the service of the line that was served last
	scores []score
}

type line struct {
	group
	waiting []int
	service float64
}

func newRivalQueue(s *simulation, f *formula) *rivalQueue {
	q := &rivalQueue{formula: f, s: s, limit: meanSize(s.requests).runAtOnce(s.fleet...), lines: make([]line, max(len(s.groups), 1))}
	s.groups = slices.Clone(s.groups)
	for i := range s.groups {
		q.lines[i].group = s.groups[i]
		s.groups[i].unstreamed = s.groups[i].unstreamed && f.policy != DynamoQueue
	}
	if f.policy == DynamoQueue {
		s.streamed = 1
	}
	return q
}

func (q *rivalQueue) hold(_ time.Duration, id int, _ []score) {
	l := &q.lines[q.requests[id].group]
	l.service = max(l.service, q.turn) // an idle tenant saves no turns
	l.waiting = append(l.waiting, id)
}

func (q *rivalQueue) release(now time.Duration) time.Duration {
	for l := q.nextLine(); l != nil && q.hasRoom(); l = q.nextLine() {
		id := l.waiting[0]
		l.waiting = l.waiting[1:]
		if q.s.stated != "" && now > q.s.flights[id].arrival+q.s.firstTokenTarget(id) {
			q.s.refuse(now, id, 0)
			continue
		}
		q.scores = q.s.appendScores(q.scores[:0], now, id)
		q.s.dispatch(now, id, q.route(now, id, q.scores))
		if !l.flex {
			q.turn = l.service
		}
		if q.policy == DynamoQueue {
			l.service += float64(q.queued[id]) / cmp.Or(l.weight, 1)
		} else {
			l.service++
		}
	}
	return enginemodel.Never
}

// nextLine returns nil if no request waits.
func (q *rivalQueue) nextLine() (next *line) {
	for i := range q.lines {
		if l := &q.lines[i]; len(l.waiting) > 0 && (next == nil || q.precedes(l, next)) {
			next = l
		}
	}
	return next
}

func (q *rivalQueue) precedes(a, b *line) bool {
	switch {
	case a.flex != b.flex:
		return b.flex
	case q.policy == SMGQueue:
		return q.s.flights[a.waiting[0]].arrival < q.s.flights[b.waiting[0]].arrival
	}
	return a.service < b.service
}

func (q *rivalQueue) hasRoom() bool {
	var saturation, requests float64
	for i, e := range q.s.engines {
		if q.policy == DynamoQueue && q.ranks[i].queued <= float64(dynamoPasses*q.s.fleet[i].BatchTokens) {
			return true
		}
		_, waiting := e.Requests()
		saturation += max(float64(waiting)/llmdWaiting, float64(e.cache.used)/float64(e.cache.capacity)/llmdUsage)
		requests += q.ranks[i].requests
	}
	return q.policy == LLMDQueue && saturation < float64(len(q.s.engines)) || q.policy == SMGQueue && requests < float64(q.limit)
}
