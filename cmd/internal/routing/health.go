package routing

import (
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// The reasons for which a rank receives no requests, as shown in the log, metrics and reports.
const (
	reasonErrors      = "errors"           // server errors or broken responses
	reasonStalled     = "stalled"          // no progress, and no token for a probe
	reasonUnreachable = api.OutUnreachable // a connection could not be made
	reasonProbe       = api.OutProbe
	reasonRefusing    = "refusing"    // 429 or 503
	reasonStream      = api.OutStream // the index cannot reach the engine's event publisher
	reasonDraining    = api.OutDraining
)

const (
	// trialInterval separates the requests to a rank that has refused the last ones.
	trialInterval = time.Second
	// A refusal holds requests back for minHold, doubling up to maxHold.
	minHold, maxHold = 250 * time.Millisecond, 8 * time.Second
	// An ejection lasts two probe intervals, doubling at most maxDoublings times.
	maxDoublings = 5
	// forgiveAfter is the time in service after which ejections are short again.
	forgiveAfter = 5 * time.Minute
)

// standing orders ranks. A request goes to the best standing that has a candidate, so health
// never takes every rank out.
type standing int

const (
	inService standing = iota
	paced
	streamDead
	failing
	unresponsive
)

// health is the state of an engine's HTTP server, or of one rank behind it. A rank has the worse
// standing of the two. It is pure: every method is given the time. The zero value is healthy.
type health struct {
	out       string        // the reason of the ejection; "" = none
	cause     string        // the error behind out
	probeFail bool          // the last probe failed
	heldUntil time.Duration // paced until then
	doubtAt   time.Duration // paced from then on, while a probe is under way; 0 = never

	refusals  int           // in a row
	outUntil  time.Duration // no probe ends the ejection earlier
	ejections int           // recent ones; sets the next one's length
	returned  time.Duration
}

func (h *health) standing(now time.Duration) standing {
	switch {
	case h.probeFail || h.out == reasonUnreachable:
		return unresponsive
	case h.out != "":
		return failing
	case now < h.heldUntil || h.doubtAt != 0 && now >= h.doubtAt:
		return paced
	}
	return inService
}

// well reports that the standing stays inService until a call of doubt, refused or eject.
func (h *health) well(now time.Duration) bool {
	return h.standing(now) == inService && h.doubtAt == 0 && h.refusals == 0
}

// booked lets one request at a time try a rank that has refused the last ones.
func (h *health) booked(now time.Duration) {
	if h.refusals > 0 {
		h.heldUntil = max(h.heldUntil, now+trialInterval)
	}
}

func (h *health) succeeded() { h.refusals, h.heldUntil, h.doubtAt = 0, 0, 0 }

// doubt holds requests back from a time on, unless the probe has ended by then.
func (h *health) doubt(at time.Duration) {
	if h.doubtAt == 0 || at < h.doubtAt {
		h.doubtAt = max(at, 1)
	}
}

// refused paces a full rank. Ejecting it would take capacity from an overloaded fleet.
func (h *health) refused(now time.Duration, trial bool) {
	if h.refusals == 0 || trial { // a burst of refusals counts once
		h.heldUntil = now + min(minHold<<min(h.refusals, 8), maxHold)
		h.refusals++
	}
}

// eject begins or extends an ejection and returns its least duration.
func (h *health) eject(now, probeInterval time.Duration, reason string, cause error) time.Duration {
	if h.out == "" && now-h.returned > forgiveAfter {
		h.ejections = 0
	}
	delay := 2 * probeInterval << min(h.ejections, maxDoublings)
	h.out, h.outUntil = reason, now+delay
	if cause != nil {
		h.cause = cause.Error()
	}
	h.ejections++
	return delay
}

// restore ends an ejection.
func (h *health) restore(now time.Duration) { *h = health{ejections: h.ejections, returned: now} }
