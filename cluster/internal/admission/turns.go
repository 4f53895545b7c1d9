package admission

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// claimsFor is how long the claims of a step count, so that a stalled loop does not keep the node's turns.
const claimsFor = 10 * StepEvery

// Turns divides a node's limit for catching up among its loops, in the order that one loop would use. The loops
// step independently, so a turn that moves between two of them runs on both until the next step. The zero value is
// ready, and safe for concurrent use.
type Turns struct {
	mu    sync.Mutex
	loops []loopClaims // those that want a turn
}

// claim is a stream's request for a turn. It does not change while the stream is paused.
type claim struct {
	priority time.Duration // see Stream.priority
	since    time.Duration // when its oldest unread batch was published
}

// compare puts the claim first that gets a turn first.
func (c claim) compare(other claim) int {
	return cmp.Or(cmp.Compare(c.priority, other.priority), cmp.Compare(other.since, c.since))
}

// loopClaims is the outcome of a loop's latest step.
type loopClaims struct {
	queue  *Queue
	at     time.Duration
	claims []claim // in order
	turns  int
}

// take replaces a loop's claims, which are in order, and returns its turns. All loops must use the same origin of time.
func (t *Turns) take(q *Queue, now time.Duration, claims []claim, limit int) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.loops = slices.DeleteFunc(t.loops, func(l loopClaims) bool { return l.queue == q || now-l.at > claimsFor })
	unused := limit
	for _, other := range t.loops {
		unused -= other.turns
	}
	turns := min(max(unused, 0), len(claims))
	for turns < len(claims) && turns+t.ahead(claims[turns]) < limit {
		turns++
	}
	if len(claims) > 0 {
		t.loops = append(t.loops, loopClaims{queue: q, at: now, claims: claims, turns: turns})
	}
	return turns
}

// ahead counts the claims that go before another loop's claim. Of equal claims, one that has a turn goes first. If
// both have one, the loop that steps first gives way.
func (t *Turns) ahead(c claim) (n int) {
	for _, other := range t.loops {
		for i, x := range other.claims {
			order := x.compare(c)
			if order > 0 || order == 0 && i >= other.turns {
				break
			}
			n++
		}
	}
	return n
}
