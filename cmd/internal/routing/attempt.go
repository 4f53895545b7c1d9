package routing

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
)

// RankHeader selects the data-parallel rank in vLLM and SGLang.
const RankHeader = "X-Data-Parallel-Rank"

// Attempt is a request booked on one rank. It stays booked until End.
type Attempt struct {
	route      *Route
	target     *target
	booking    policy.Booking
	trial      bool // it tests an engine that refused the last requests
	status     int  // 0 until the engine responds
	scanner    scanner
	generating bool
	ended      bool
}

// URL returns the engine's base URL.
func (a *Attempt) URL() *url.URL { return a.target.engine.url }

// Address returns the engine's IP address and port. Request.Eligible must have been set.
func (a *Attempt) Address() netip.AddrPort { return *a.target.engine.address.Load() }

// Rank returns the value of RankHeader, or "" if the engine needs none.
func (a *Attempt) Rank() string { return a.target.rankHeader }

// EngineFrozen reports whether the engine's last probe timed out. Any goroutine may call it.
func (a *Attempt) EngineFrozen() bool { return a.target.engine.frozen.Load() }

// interchangeable reports whether t accepts the request as it was prepared for a's engine.
func (a *Attempt) interchangeable(t *target) bool {
	return t.engine != a.target.engine && t.rankHeader == a.target.rankHeader
}

// Fallbacks returns the addresses of up to n other engines, best first. They are not booked.
func (a *Attempt) Fallbacks(n int) (addresses []netip.AddrPort) {
	if n == 0 {
		return nil
	}
	r := a.route
	r.core.mu.Lock()
	defer r.core.mu.Unlock()
	for left := filter(r.targets, a.interchangeable); len(left) > 0 && len(addresses) < n; {
		best := bestStanding(left, r.core.now())
		e := best[policy.Cheapest(r.prompt.Tokens, r.candidates(best), 0)].engine
		addresses = append(addresses, *e.address.Load())
		left = filter(left, func(t *target) bool { return t.engine != e })
	}
	return addresses
}

// ServedBy moves the booking to the engine that a gateway really used, and returns the
// attempt that replaces a. It returns nil if that engine is not a candidate.
func (a *Attempt) ServedBy(address netip.AddrPort) *Attempt {
	if address == a.Address() {
		return a
	}
	targets := filter(a.route.targets, func(t *target) bool { return *t.engine.address.Load() == address })
	if slices.ContainsFunc(targets, a.interchangeable) {
		targets = filter(targets, a.interchangeable)
	}
	a.End(Bypassed, nil)
	if len(targets) == 0 {
		return nil
	}
	a.route.core.metrics.retries.Inc()
	return a.route.book(targets)
}

// Refusal reports whether a status means that the engine did not admit the request, so that
// another engine may be tried.
func Refusal(status int) bool {
	return status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable
}

// Responded records the response's status and returns the headers that describe the decision.
// An error status ends the attempt and gets no headers: they would tell a client without the
// engines' key what other users have sent.
func (a *Attempt) Responded(status int) http.Header {
	a.status = status
	if status >= http.StatusBadRequest {
		a.End(Completed, nil)
		return nil
	}
	predicted, _ := a.route.cached(a.target)
	return http.Header{
		"X-Kvcluster-Worker":           {url.PathEscape(a.target.worker)},
		"X-Kvcluster-Rank":             {a.target.rankKey},
		"X-Kvcluster-Predicted-Tokens": {strconv.Itoa(predicted)},
		"X-Kvcluster-Basis":            {a.route.basis},
	}
}

// Observe reads a chunk of the response before the client does.
func (a *Attempt) Observe(chunk []byte) {
	if a.ended {
		return
	}
	// The Responses API announces a response before its prefill; the others wait for a token.
	if !a.generating && len(chunk) > 0 && (!a.route.stores || bytes.Contains(chunk, []byte(`.delta"`))) {
		a.generating = true
		c := a.route.core
		c.mu.Lock()
		c.ledger.FirstToken(&a.booking)
		c.publishLocked(a.target)
		c.mu.Unlock()
	}
	wantedID := a.scanner.wantID
	a.scanner.write(chunk)
	if wantedID && !a.scanner.wantID {
		a.route.core.responses.put(a.scanner.id, a.target.targetKey)
	}
}

// Outcome says how an attempt ended.
type Outcome int

const (
	// Completed means that the engine's response ended normally.
	Completed Outcome = iota
	// Canceled means that the client or the gateway left.
	Canceled
	// Unobserved means that the gateway does not report the response.
	Unobserved
	// Broken means that the engine timed out or dropped the connection.
	Broken
	// Unreachable means that no connection to the engine could be made.
	Unreachable
	// Bypassed means that the gateway used another engine.
	Bypassed
)

var errFailedResponse = errors.New("the response reports a failure")

// End releases the booking and judges the engine. Only the first call counts.
func (a *Attempt) End(outcome Outcome, cause error) {
	if a.ended {
		return
	}
	a.ended = true
	c, e := a.route.core, a.target.engine
	predicted, _ := a.route.cached(a.target)
	c.metrics.finished(a.target.worker, a.statusLabel(outcome), a.route.prompt.Tokens, predicted, &a.scanner)
	switch {
	case a.status >= http.StatusInternalServerError:
		cause = fmt.Errorf("HTTP %d", a.status)
	case a.scanner.failed:
		cause = errFailedResponse
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.metrics.inFlight.Dec()
	now, computed := c.now(), false
	switch {
	case outcome == Unreachable:
		c.ejectLocked(e, reasonUnreachable, cause)
	case Refusal(a.status) || outcome == Bypassed:
		e.health.refused(now, a.trial)
		c.warn("engine refused a request; sending it fewer", "engine", e.url.String(), "status", a.status)
	case a.status >= http.StatusBadRequest && a.status < http.StatusInternalServerError, a.status == http.StatusNotImplemented:
		// The client's own error counts against nobody.
	case outcome == Broken || a.status >= http.StatusInternalServerError || a.scanner.failed:
		c.warn("engine failed a request", "engine", e.url.String(), "error", cause)
		if e.health.failed(now) {
			c.ejectLocked(e, reasonErrors, cause)
		}
	default:
		// A request without a prompt, such as a model list, proves nothing about generation.
		if computed = true; a.status != 0 && outcome != Canceled && a.route.prompt.Tokens > 0 {
			e.health.succeeded()
		}
	}
	if computed {
		c.ledger.Finish(now, a.booking)
	} else {
		c.ledger.Refund(a.booking)
	}
	c.publishLocked(a.target)
}

func (a *Attempt) statusLabel(outcome Outcome) string {
	switch {
	case a.status != 0:
		return strconv.Itoa(a.status)
	case outcome == Canceled:
		return "canceled"
	case outcome == Unobserved:
		return "unknown"
	}
	return "error"
}
