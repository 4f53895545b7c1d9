package policy

import (
	"math"
	"time"
)

const (
	// overdueShare is the share of a stream's prefill that still counts as backlog after the prefill should have
	// ended, until the first token arrives.
	overdueShare = 0.25
	// When another router's count on a rank jumps from 0 to more than maxBurst requests, that router has probably
	// just connected and sent its totals. Most of those prefills are then over already.
	maxBurst = 4
	// maxSent keeps Work.Sent within what a peer accepts.
	maxSent = 1 << 23
	// prefillWindow is the decay constant of Load.prefills, in seconds. A pace is a mean over a whole response, so the
	// window is about as long as one. In a shorter window, one long prefill would make the rank seem full just when the
	// other requests for that prefix could use it.
	prefillWindow = 12
)

// Work is the part of a Load that routers exchange with each other.
type Work struct {
	Requests int `json:"requests"` // requests in flight, where each sample counts as one
	Tokens   int `json:"tokens"`   // prompt tokens that the requests were charged for
	Queued   int `json:"queued"`   // the part of Tokens whose prefill is known to be unfinished
	Context  int `json:"context"`  // all prompt tokens of the requests, cached or not
	// Further is the part of Requests that are not the first sample of their request.
	Further int `json:"further,omitempty"`
	// Claim is the sum of the requests' Prompt.Claim.
	Claim int64 `json:"claim,omitempty"`
	// Sent is Tokens without the ends of requests. It shows a new prefill even if a request has ended at the same time.
	// It begins again when the router has no request on the rank, and after maxSent.
	Sent int `json:"sent,omitempty"`
}

// Plus returns w + x.
func (w Work) Plus(x Work) Work {
	return Work{w.Requests + x.Requests, w.Tokens + x.Tokens, w.Queued + x.Queued, w.Context + x.Context, w.Further + x.Further, w.Claim + x.Claim, w.Sent + x.Sent}
}

// Minus returns w - x.
func (w Work) Minus(x Work) Work {
	return w.Plus(Work{-x.Requests, -x.Tokens, -x.Queued, -x.Context, -x.Further, -x.Claim, -x.Sent})
}

// Load holds the work in flight on one rank, and what the rank's responses have shown about its speed and its
// cache. The zero value is an idle rank that is as fast as the fleet's average.
type Load struct {
	// Every decision reads the fields from prefillEnd to slots for every candidate, so these fields are small and
	// adjacent.
	prefillEnd                  float64 // when the queued prefills are expected to be over, in seconds
	requests, context, queued   float32 // the fields of Work, summed over all routers
	responses                   float32 // like requests, but all samples of one request count once
	unstreamed                  int32   // charged tokens of this router's requests that will show no first token
	recent                      float32 // the tokens that this router has recently sent here, decaying
	slowerPrefill, slowerDecode float32 // relative to the fleet; 1 = the rank takes twice as long
	credited                    int32   // scratch space of credits.apply; 0 outside that call
	// Parked is the seconds that a request would wait for the rank at the router. Package queue sets it for one
	// decision.
	Parked float32
	slots  slots

	capacity   capacity
	gauge      gauge
	unobserved int // this router's requests that will show no first token
	// The rank had settled requests at the time settledAt; see rampPeriod.
	settled   float32
	settledAt float64
	quickest  float64 // the seconds of the quickest recent first token; 0 = the rank has not responded yet
	overlap   float64 // the seconds of predicted backlog that requests have been seen to skip; see testBacklog
	urgentEnd float64 // the prefillEnd of the last request with Prompt.Urgent
	streams   bool    // quickest comes from streams
	// prefills is the seconds of prefill that the rank was given, which have faded up to the time prefillsAt.
	prefills, prefillsAt float64

	hybrid bool    // the index has reported a junction for the rank
	held   average // the share of recent assumed hits that the reported cached tokens confirmed
	early  average // the share of recent assumed hits whose response came too early for a miss
	pool   remoteUse

	missedUnderMark float64 // the share of recent assumed hits that missed, since the rank's score was last unmarked

	waiting int     // this router's streams that await their first token
	due     float64 // when the next of those tokens is overdue, in seconds

	own, peers Work
	// arrivals and work are totals of all routers since the start. Their growth since a booking tells how much has
	// arrived after that request.
	arrivals   int
	work       float64 // see prefillWork
	streamMark float64 // work just after the last stream that another router has sent, or that has had its first token here

	lastFinish time.Duration
	// freed is the slots that have become free from freedAt on, for at most MaxCourtesy.
	freed     float32
	freedAt   time.Duration
	speed     speed // relative to the fleet's
	unsampled int   // calls of age since the last speed sample
}

// Work returns this router's work in flight.
func (k *Load) Work() Work { return k.own }

// Total returns the work in flight of all routers.
func (k *Load) Total() Work { return k.own.Plus(k.peers) }

// add changes this router's work on the rank, and recomputes the totals that decisions read.
func (k *Load) add(w Work) {
	k.own = k.own.Plus(w)
	if k.own.Requests == 0 || k.own.Sent > maxSent {
		k.own.Sent = 0
	}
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

// age lets the rank's recent work and its old evidence about speed and slots fade. Each decision ages one
// candidate. Aging thus costs nothing in an idle fleet, and its cost per decision does not grow with the fleet.
func (k *Load) age(noise float64) {
	k.recent = float32(fade(float64(k.recent), 1-1.0/recentWindow))
	k.slots.age()
	k.capacity.age()
	k.ageSpeed(noise)
}

// fade returns x × keep. It returns 0 for a tiny x, because arithmetic on subnormal numbers is slow.
func fade(x, keep float64) float64 {
	if math.Abs(x) < 1e-9 {
		return 0
	}
	return x * keep
}

// SetPeers sets the other routers' work on a rank. Those routers send only totals, so SetPeers infers the
// arrivals, first tokens and ends of their requests from the change in the totals.
func (l *LoadBalancer) SetPeers(now time.Duration, k *Load, peers Work) {
	peers.Context = max(peers.Context, peers.Tokens)
	change := peers.Minus(k.peers)
	tokens := max(change.Tokens, change.Queued, min(change.Sent, peers.Tokens))
	if k.peers.Requests == 0 && change.Requests > maxBurst {
		tokens = change.Queued
	}
	if tokens > 0 {
		end := max(change.Context/max(change.Requests, 1), tokens)
		l.enqueue(now, k, prefillWork(end-tokens, end))
	}
	if change.Queued > 0 {
		k.streamMark = k.work
	}
	arrived := max(change.Requests, 0)
	if change.Requests == 0 && change.Context != 0 || change.Sent > max(change.Tokens, 0) { // a peer has replaced a request that ended
		arrived++
	}
	if arrived > change.Requests {
		k.finished(now, arrived-change.Requests)
	}
	k.peers = peers
	k.arrivals += arrived
	k.add(Work{})
	switch {
	case k.queued > 0:
	case change.Queued < 0: // as in FirstToken, the prefills that arrived after the last stream are left
		token, _ := l.seconds(k)
		later := min(max(k.work-k.streamMark, 0), prefillWork(0, k.Total().Context))
		k.prefillEnd = now.Seconds() + token*later
	case change.Requests < 0: // without first tokens, only this bound corrects a speed estimate that is too low
		token, _ := l.seconds(k)
		k.prefillEnd = min(k.prefillEnd, now.Seconds()+token*prefillWork(0, k.Total().Context))
	}
}

// finished notes that requests have left their slots. A long pass ends many at once.
func (k *Load) finished(now time.Duration, requests int) {
	k.lastFinish = now
	if now-k.freedAt >= MaxCourtesy {
		k.freed = 0
		k.freedAt = now
	}
	k.freed += float32(requests)
}

// enqueue adds a prefill behind the rank's other prefills, and postpones their expected end.
func (l *LoadBalancer) enqueue(now time.Duration, k *Load, work float64) {
	token, _ := l.seconds(k)
	k.prefillEnd = max(k.prefillEnd, now.Seconds()) + token*work
	k.work += work
	if now.Seconds()-k.settledAt >= rampPeriod {
		k.settled = k.requests
		k.settledAt = now.Seconds()
	}
	k.prefills = k.prefillShare(now.Seconds())*prefillWindow + token*work
	k.prefillsAt = now.Seconds()
}

// prefillShare returns the share of the rank's recent time that went into prefills.
func (k *Load) prefillShare(now float64) float64 {
	return k.prefills * math.Exp((k.prefillsAt-now)/prefillWindow) / prefillWindow
}

// backlog returns the seconds of prefill that a new request would wait for on the rank.
//
// The estimate runs down with the clock, so it also works for responses that are not streamed. A stream whose
// first token is overdue keeps counting in part, because whatever delays that stream also delays each request
// behind it.
func (k *Load) backlog(now, token float64) float64 {
	overdue := overdueShare * token * float64(k.queued)
	if k.waiting > 0 && now > k.due {
		running := max(float64(k.requests)-float64(k.waiting), assumedSlots) // the more requests run, the sooner one ends
		overdue += float64(k.waiting) * (now - k.due) * assumedSlots / running
	}
	if left := k.prefillEnd - now; left > overdue {
		return left
	}
	return overdue
}
