package routing

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
)

// RankHeader selects the data-parallel rank in vLLM and SGLang.
const RankHeader = "X-Data-Parallel-Rank"

// Attempt is a request booked on one rank. It stays booked until End.
type Attempt struct {
	route      *Route
	target     *target
	booking    policy.Booking
	began      time.Duration
	predicted  int  // cached tokens; -1 without scores
	trial      bool // it tests a rank that refused the last requests
	status     int  // 0 until the engine responds
	scanner    scanner
	generating bool
	ended      bool

	outputTokens int // of a whole, successful response; otherwise 0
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
		now := r.core.now()
		list := r.shortlistLocked(left, now)
		e := list.targets[r.core.ledger.Cheapest(now, r.prompt, list.candidates, 0)].engine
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
	c := a.route.core
	c.metrics.retries.Inc()
	c.mu.Lock()
	defer c.mu.Unlock()
	return a.route.bookLocked(targets)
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
	headers := http.Header{
		"X-Kvcluster-Worker": {url.PathEscape(a.target.worker)},
		"X-Kvcluster-Rank":   {a.target.rankKey},
		"X-Kvcluster-Basis":  {a.route.basis},
	}
	if a.predicted >= 0 {
		headers["X-Kvcluster-Predicted-Tokens"] = []string{strconv.Itoa(a.predicted)}
	}
	return headers
}

// Opening says how the response has begun, as far as Observe has seen it.
func (a *Attempt) Opening() Opening { return a.scanner.opening() }

// Observe reads a chunk of the response before the client does.
func (a *Attempt) Observe(chunk []byte) {
	if a.ended {
		return
	}
	c, wantedID, events := a.route.core, a.scanner.wantID, a.scanner.events
	a.scanner.write(chunk)
	if wantedID && !a.scanner.wantID {
		c.responses.put(a.scanner.id, a.target.targetKey)
	}
	if a.scanner.events > events {
		a.progressed()
	}
	if a.scanner.output && !a.generating {
		a.generating, a.route.scores, a.route.targets = true, scores{}, nil // only a retry needs them
		c.mu.Lock()
		defer c.mu.Unlock()
		c.countPeersLocked()
		c.ledger.FirstToken(c.now(), &a.booking)
		a.recordFirstTokenLocked()
		c.publishLocked(a.target)
	}
}

// progressed records output. Another response, such as a model list, proves nothing about generation.
func (a *Attempt) progressed() {
	if a.route.generation {
		now := a.route.core.now()
		a.target.state.progress.set(now)
		a.target.engine.answered.set(now)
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

var errNoOutput = errors.New("the request was canceled before any output")

// End releases the booking and updates the health of the rank. Only the first call counts.
func (a *Attempt) End(outcome Outcome, cause error) {
	if a.ended {
		return
	}
	a.ended = true
	c := a.route.core
	c.metrics.finished(a.target.worker, a.statusLabel(outcome), a.route.prompt.Tokens, a.predicted, &a.scanner)
	c.mu.Lock()
	defer c.mu.Unlock()
	a.recordEndLocked(outcome)
	computed := a.assessLocked(outcome, cause)
	whole := outcome == Completed || a.scanner.finished // many clients leave at the last event
	if computed && whole && a.route.generation {
		a.outputTokens = a.scanner.outputTokens()
	}
	a.releaseLocked(computed)
}

// finalStatus returns the response's status, or the error that its body reports.
func (a *Attempt) finalStatus() int {
	if a.status < http.StatusBadRequest && a.scanner.status != 0 {
		return a.scanner.status
	}
	return a.status
}

// assessLocked updates the health of the rank, and reports whether the engine may have computed the prompt.
func (a *Attempt) assessLocked(outcome Outcome, cause error) (computed bool) {
	r, c, t, status := a.route, a.route.core, a.target, a.finalStatus()
	if r.generation && status >= http.StatusBadRequest {
		t.state.generationFailed = true
	}
	switch {
	case outcome == Unreachable:
		c.ejectLocked(t.engine, reasonUnreachable, cause)
	case Refusal(status) || outcome == Bypassed:
		t.state.ailing().refused(c.now(), a.trial)
		c.warn("engine refused a request; sending it fewer", "engine", t.engine.url.String(), "status", status)
	case serverError(status):
		a.failedLocked(fmt.Errorf("HTTP %d", status))
	case status >= http.StatusBadRequest:
		a.rejectedLocked(status)
	case outcome == Broken:
		a.failedLocked(cause)
	case outcome == Canceled && a.generating:
		if c.now()-t.state.progress.get() < c.cfg.ProbeInterval { // many clients leave at the last event
			c.servedLocked(t, r.generation)
		}
		return true
	case outcome == Canceled:
		// Most likely the client or the gateway gave up. Only a test can tell whether the rank is stuck.
		if r.generation && (status == 0 || r.prompt.Streamed) {
			if t.state.share.missed(); t.state.progress.get() <= a.began {
				c.missedLocked(t, true, errNoOutput)
			}
		}
		return true
	default:
		if status != 0 {
			a.servedLocked()
		}
		return true
	}
	return false
}

func (a *Attempt) servedLocked() {
	r, c := a.route, a.route.core
	a.progressed()
	c.servedLocked(a.target, r.generation)
	if _, seen := c.servedNames.Get(r.unlisted); r.unlisted != 0 && !seen {
		c.servedNames.Put(r.unlisted, struct{}{})
		c.relistLocked(a.target.engine) // it may have loaded an adapter for this request
	}
}

func (a *Attempt) failedLocked(cause error) {
	c, t := a.route.core, a.target
	c.warn("engine failed a request", "engine", t.engine.url.String(), "error", cause)
	if t.state.share.rejected(c.now(), a.route.fingerprint) {
		t.state.errors++
	}
	c.missedLocked(t, a.route.generation, cause)
}

// rejectedLocked never ejects a rank, because a 4xx status is usually the client's own error.
func (a *Attempt) rejectedLocked(status int) {
	r, c, t := a.route, a.route.core, a.target
	switch {
	case !r.generation && (status == http.StatusNotFound || status == http.StatusMethodNotAllowed):
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		t.state.share.missed() // a client without a key must not drive conversations from their cache
	default:
		if t.state.share.rejected(c.now(), r.fingerprint) && t.state.share.streak == suspectAfter {
			c.warn("engine keeps rejecting requests; sending it fewer unless the others reject as many", "engine", t.engine.url.String(), "status", status)
		}
	}
	if status == http.StatusNotFound && r.adapter && r.unlisted == 0 {
		c.relistLocked(t.engine) // it may have unloaded the adapter
	}
}

// releaseLocked ends the booking.
func (a *Attempt) releaseLocked(computed bool) {
	if c := a.route.core; computed {
		c.countPeersLocked()
		c.ledger.Complete(c.now(), a.booking, a.outputTokens)
	} else {
		c.ledger.Refund(a.booking)
	}
	a.countLocked(-1)
}

// countLocked adds the attempt to the requests in flight, or removes it.
func (a *Attempt) countLocked(n int) {
	r, t := a.route, a.target
	t.engine.requests += n
	t.state.traffic.InFlight += uint64(n)
	r.core.traffic.InFlight += uint64(n)
	if r.generation {
		if t.state.generations += n; r.prompt.Streamed {
			t.state.streams += n
		}
	}
	r.core.metrics.inFlight.Add(float64(n))
	r.core.publishLocked(t)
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
