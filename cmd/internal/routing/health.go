package routing

import "time"

// The reasons for which a rank receives no requests, as shown in the log and in metrics.
const (
	reasonErrors      = "errors"      // repeated server errors, timeouts or broken responses
	reasonUnreachable = "unreachable" // a connection could not be made
	reasonProbe       = "probe"
	reasonRefusing    = "refusing" // 429 or 503
	reasonStream      = "stream"   // the index cannot reach the engine's event publisher
	reasonDraining    = "draining"
)

const (
	// One error may be the request's fault, so an engine is paced from the second in a row.
	errorsToPace, errorsToEject = 2, 3
	// trialInterval separates the requests to a paced engine.
	trialInterval = time.Second
	// A refusal holds requests back for minHold, doubling up to maxHold.
	minHold, maxHold = 250 * time.Millisecond, 8 * time.Second
	// An ejection lasts two probe intervals, doubling at most maxDoublings times.
	maxDoublings = 5
	// forgiveAfter is the time in service after which ejections are short again.
	forgiveAfter = 5 * time.Minute
)

// standing ranks engines. A request goes to the best standing that has a candidate, so health
// never takes every engine out.
type standing int

const (
	inService standing = iota
	paced
	streamDead
	failing
	unresponsive
)

// health is the state of one engine. It is pure: every method is given the time. The zero
// value is healthy.
type health struct {
	errors, refusals int           // in a row
	heldUntil        time.Duration // paced until then

	out       string        // the reason of the ejection; "" = none
	outUntil  time.Duration // no probe ends the ejection earlier
	ejections int           // recent ones; sets the next one's length
	returned  time.Duration
	probeFail bool // the last probe failed
}

func (h *health) standing(now time.Duration) standing {
	switch {
	case h.probeFail || h.out == reasonUnreachable:
		return unresponsive
	case h.out != "":
		return failing
	case now < h.heldUntil:
		return paced
	}
	return inService
}

// booked lets one request at a time try an engine whose last requests failed.
func (h *health) booked(now time.Duration) {
	if h.errors >= errorsToPace || h.refusals > 0 {
		h.heldUntil = max(h.heldUntil, now+trialInterval)
	}
}

func (h *health) succeeded() { h.errors, h.refusals, h.heldUntil = 0, 0, 0 }

// refused paces a full engine. Ejecting it would take capacity from an overloaded fleet.
func (h *health) refused(now time.Duration, trial bool) {
	if h.refusals == 0 || trial { // a burst of refusals counts once
		h.heldUntil = now + min(minHold<<min(h.refusals, 8), maxHold)
		h.refusals++
	}
}

// failed reports whether the engine is to be ejected.
func (h *health) failed(now time.Duration) bool {
	if h.errors++; h.errors >= errorsToPace {
		h.heldUntil = max(h.heldUntil, now+minHold)
	}
	return h.errors >= errorsToEject
}

// eject takes the engine out and returns the least duration of that.
func (h *health) eject(now, probeInterval time.Duration, reason string) time.Duration {
	if h.out == "" && now-h.returned > forgiveAfter {
		h.ejections = 0
	}
	delay := 2 * probeInterval << min(h.ejections, maxDoublings)
	h.out, h.outUntil = reason, now+delay
	h.ejections++
	return delay
}

// restore ends an ejection. After errors, the next error ejects the engine again.
func (h *health) restore(now time.Duration) {
	errors := 0
	if h.out == reasonErrors {
		errors = errorsToEject - 1
	}
	*h = health{errors: errors, ejections: h.ejections, returned: now}
}
