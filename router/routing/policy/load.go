package policy

import (
	"math"
	"time"
)

const (
	// overdueShare of a prefill still counts after its first token was due.
	overdueShare = 0.25
	// More than maxBurst requests at once on an idle rank are the totals of a peer that has just
	// connected. Most of their prefills are over.
	maxBurst = 4
)

// Work is the part of a Load that routers share.
type Work struct {
	Requests int `json:"requests"` // each sample counts as one
	Tokens   int `json:"tokens"`   // prompt tokens that they were charged for
	Queued   int `json:"queued"`   // the part of Tokens whose prefill is known to be unfinished
	Context  int `json:"context"`  // all their prompt tokens
	// Further is the part of Requests that are not the first sample of their request.
	Further int `json:"further,omitempty"`
}

// Plus returns w + x.
func (w Work) Plus(x Work) Work {
	return Work{w.Requests + x.Requests, w.Tokens + x.Tokens, w.Queued + x.Queued, w.Context + x.Context, w.Further + x.Further}
}

// Minus returns w - x.
func (w Work) Minus(x Work) Work {
	return w.Plus(Work{-x.Requests, -x.Tokens, -x.Queued, -x.Context, -x.Further})
}

// Load is the work on one engine rank, and what its responses have shown. The zero value is idle
// and as fast as the fleet.
type Load struct {
	// Every decision reads the fields up to slots, so they are small and adjacent.
	prefillEnd                  float64 // when its prefills are expected to be over, in seconds
	requests, context, queued   float32 // of own and peers
	responses                   float32 // requests, with all samples of one counted once
	unstreamed                  int32   // charged tokens of own requests that show no first token
	recent                      float32 // work of this router in tokens, decaying
	slowerPrefill, slowerDecode float32 // than the fleet; 1 = it takes twice as long
	credited                    int32   // scratch of credits.apply; 0 outside it
	slots                       slots

	hybrid bool    // the index has reported a junction
	held   average // the share of its recent assumed hits that its responses confirmed
	early  average // the share of its recent assumed hits that responded too early for a miss
	pool   poolUse

	missedUnderMark float64 // the share of its recent assumed hits that missed, since its score was last unmarked

	waiting int     // streams of this router without a first token
	due     float64 // when the next of those tokens is overdue, in seconds

	own, peers Work
	// Totals of all routers since the start. Their growth tells what arrived after a request.
	arrivals int
	work     float64 // see prefillWork

	lastFinish time.Duration
	speed      speed // relative to the fleet's
	unsampled  int   // calls of age since its last sample
}

// Work returns this router's work in flight.
func (k *Load) Work() Work { return k.own }

// Total returns the work in flight of all routers.
func (k *Load) Total() Work { return k.own.Plus(k.peers) }

// add changes this router's work.
func (k *Load) add(w Work) {
	k.own = k.own.Plus(w)
	t := k.Total()
	k.requests = float32(t.Requests)
	k.responses = float32(t.Requests - t.Further)
	k.context = float32(t.Context)
	k.queued = float32(t.Queued)
	if t.Requests == 0 {
		k.prefillEnd = 0
		k.due = 0
	}
}

// age lets recent work and old evidence fade. Each decision calls it for one candidate, so it
// costs nothing in an idle fleet and does not grow with a large one.
func (k *Load) age(noise float64) {
	k.recent = float32(fade(float64(k.recent), 1-1.0/recentWindow))
	k.slots.age()
	k.ageSpeed(noise)
}

// fade returns x × keep, or 0 long before that becomes a subnormal number, which would be slow.
func fade(x, keep float64) float64 {
	if math.Abs(x) < 1e-9 {
		return 0
	}
	return x * keep
}

// SetPeers sets the other routers' work on a rank. Peers send only totals, so their arrivals and
// finishes are inferred from the change.
func (l *Ledger) SetPeers(now time.Duration, k *Load, peers Work) {
	peers.Context = max(peers.Context, peers.Tokens)
	change := peers.Minus(k.peers)
	tokens := max(change.Tokens, change.Queued)
	if k.peers.Requests == 0 && change.Requests > maxBurst {
		tokens = change.Queued
	}
	if tokens > 0 {
		end := max(change.Context/max(change.Requests, 1), tokens)
		l.enqueue(now, k, prefillWork(end-tokens, end))
	}
	if change.Requests < 0 {
		k.lastFinish = now
	}
	k.peers = peers
	k.arrivals += max(change.Requests, 0)
	k.add(Work{})
	switch {
	case k.queued > 0:
	case change.Queued < 0:
		k.prefillEnd = min(k.prefillEnd, now.Seconds())
	case change.Requests < 0: // without first tokens, only this bounds the error of a speed that is too low
		token, _ := l.seconds(k)
		k.prefillEnd = min(k.prefillEnd, now.Seconds()+token*prefillWork(0, k.Total().Context))
	}
}

// enqueue adds a prefill behind the others.
func (l *Ledger) enqueue(now time.Duration, k *Load, work float64) {
	token, _ := l.seconds(k)
	k.prefillEnd = max(k.prefillEnd, now.Seconds()) + token*work
	k.work += work
}

// backlog returns the seconds of prefill that a new request finds. The estimate runs down with
// the clock, which also covers responses that are not streamed. A stream that is overdue with its
// first token keeps counting in part. Whatever holds it up also holds up each stream behind it.
func (k *Load) backlog(now, token float64) float64 {
	overdue := overdueShare * token * float64(k.queued)
	if k.waiting > 0 && now > k.due {
		running := max(float64(k.requests)-float64(k.waiting), assumedSlots) // the more, the sooner one ends
		overdue += float64(k.waiting) * (now - k.due) * assumedSlots / running
	}
	if left := k.prefillEnd - now; left > overdue {
		return left
	}
	return overdue
}
