package queue

import (
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// If the caches are too small for all conversations, each cold prefill evicts a conversation that is between two
// turns, whose next turn is then cold too. The engines end up computing the same prompts again and again.
//
// The queue breaks that cycle by deferring cold requests. Its evidence is a conversation that returns, and that the
// index no longer finds. Each such prefill defers the next cold request in proportion to its length. New
// conversations thus enter freely while none is evicted.

const (
	// coldDelay is how much later than a cold request a warm one may have arrived, and still go first.
	coldDelay = 5 * time.Second
	// maxDeferral replaces coldDelay while caches thrash. OpenAI's clients give up after 10 minutes.
	maxDeferral = 8 * time.Minute
	// recomputeShare is the share of the engines' time that evicted conversations get while caches thrash.
	recomputeShare = 0.04
	// Deferring pays only if at least repeatedShare of the prompts' tokens repeat an earlier prompt.
	repeatedShare = 0.6
	// Deferring begins once evicted conversations have lostShare of the prompts' tokens, and a cold request has waited
	// for overloadWait. Evictions in a fleet with spare time delay nothing. Deferring ends when no cold request has
	// waited that long for overloadFor.
	lostShare    = 0.3
	overloadWait = time.Second
	overloadFor  = 10 * time.Second
)

// warmth says how much of a request's prompt is cached.
type warmth uint8

const (
	warm    warmth = iota // at least half
	cold                  // less
	evicted               // less, although the conversation's last turn had most of the prompt
)

// servedBefore returns the tokens of a prompt that a rank has computed for the conversation's last turn. A first turn
// names no rank, and its Previous.Tokens is only a placeholder.
func servedBefore(p *policy.Prompt) int {
	if p.Previous.Rank == 0 {
		return 0
	}
	return p.Previous.Tokens
}

// inAnyTier raises cached to the longest prefix that a candidate holds. A prefix in host memory or on disk saves only a
// part of its prefill, but it has not been evicted.
func inAnyTier(cached int, candidates []policy.Candidate) int {
	for i := range candidates {
		cached = max(cached, int(candidates[i].Held))
	}
	return cached
}

func warmthOf(p *policy.Prompt, cached int) warmth {
	switch {
	case 2*cached >= p.Tokens || p.Home != 0:
		return warm
	case 2*servedBefore(p) >= p.Tokens:
		return evicted
	}
	return cold
}

// thrash decides when cold requests are deferred.
type thrash struct {
	tokens, repeated, lost float64 // fading sums over the prompts
	overloadedUntil        time.Duration
	deferredUntil          time.Duration
}

// count adds a prompt that is sent to a rank with some cached tokens.
func (t *thrash) count(p *policy.Prompt, cached int) {
	const kept = 1 - 1.0/(8*memory)
	t.tokens = kept*t.tokens + float64(p.Tokens)
	t.repeated = kept*t.repeated + float64(min(max(servedBefore(p), cached), p.Tokens))
	t.lost = kept*t.lost + float64(max(min(servedBefore(p), p.Tokens)-cached, 0))
}

func (t *thrash) overloaded(now time.Duration) bool { return now < t.overloadedUntil }

// sent records a request that is not warm. Its prefill takes the given time of this router's part of the fleet.
func (t *thrash) sent(now time.Duration, r *Request, prefill time.Duration) {
	if now-r.added >= overloadWait && (t.overloaded(now) || t.lost >= lostShare*t.tokens) {
		t.overloadedUntil = max(t.overloadedUntil, now+overloadFor)
	}
	if r.warmth == evicted && t.overloaded(now) && t.repeated >= repeatedShare*t.tokens {
		t.deferredUntil = max(t.deferredUntil, now+seconds(prefill.Seconds()/recomputeShare))
		t.overloadedUntil = max(t.overloadedUntil, t.deferredUntil+overloadFor)
	}
}

// defers reports whether a request must leave the busy ranks to the cached conversations.
func (t *thrash) defers(now time.Duration, r *Request) bool {
	return r.warmth != warm && now < t.deferredUntil && now-r.Arrival < maxDeferral
}

// due returns the time by which a class's requests are ordered.
func (t *thrash) due(now time.Duration, r *Request) time.Duration {
	switch {
	case r.warmth == warm:
		return r.Arrival
	case now < t.deferredUntil:
		return r.Arrival + maxDeferral
	}
	return r.Arrival + coldDelay
}
