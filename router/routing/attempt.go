package routing

import (
	"cmp"
	"errors"
	"hash/maphash"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

// Attempt is one try to have a rank serve a request. The front end forwards the request, shows the response to
// Responded and Observe, and calls End. The request stays booked on the rank until End.
type Attempt struct {
	route     *Route
	booking   *scheduler.Booking
	target    *scheduler.Target
	scored    *scoring.Result // the scores under the target's model
	predicted scoring.Prediction
	status    int // 0 until the engine responds
	key       keyCheck
	knownDown bool // the engine was down already when the attempt began
	scanner   scan.Response
	outcome   *scheduler.Outcome // nil until the attempt has ended
	queue     *shownQueue        // see waits.sent
	span      trace.Span         // nil without a tracer

	firstToken time.Time // zero unless a stream has had output

	awaitsClient, hasOutput atomic.Bool // tell a drain whether the attempt can still expect output
}

// URL returns the engine's base URL.
func (a *Attempt) URL() *url.URL { return a.target.Engine.URL }

// Address returns the engine's IP address and port. Request.Eligible must have been set.
func (a *Attempt) Address() netip.AddrPort { return *a.target.Engine.Address() }

// EngineFrozen reports whether the engine's last probe timed out. Any goroutine may call it.
func (a *Attempt) EngineFrozen() bool { return a.target.Engine.Frozen.Load() }

// interchangeable reports whether t is on another engine that would accept the request exactly as it was prepared
// for a. A gateway sends the same headers and body to a fallback.
func (a *Attempt) interchangeable(t *scheduler.Target) bool {
	return t.Engine != a.target.Engine && t.RankHeader == a.target.RankHeader && a.booking.MayReceive(t)
}

// Fallbacks returns the addresses of up to n other engines that a gateway may try, best first. They are not
// booked.
func (a *Attempt) Fallbacks(n int) (addresses []netip.AddrPort) {
	for _, e := range a.route.core.scheduler.Fallbacks(&a.route.request, n, a.interchangeable) {
		addresses = append(addresses, *e.Address())
	}
	return addresses
}

// ServedBy moves the booking to the engine that a gateway really used, and returns the
// attempt that replaces a. It returns nil if that engine is not a candidate.
func (a *Attempt) ServedBy(address netip.AddrPort) *Attempt {
	if address == a.Address() {
		return a
	}
	targets := scheduler.Filter(a.route.request.Targets, func(t *scheduler.Target) bool { return *t.Engine.Address() == address })
	if slices.ContainsFunc(targets, a.interchangeable) {
		targets = scheduler.Filter(targets, a.interchangeable)
	}
	a.End(Bypassed, nil)
	if len(targets) == 0 {
		a.route.last = nil
		return nil
	}
	moved := a.route.newAttempt(a.route.core.scheduler.BookSent(&a.route.request, targets))
	moved.predicted.Offered = a.predicted.Offered // the body still names the source
	return moved
}

// Responded records the response's status, and returns the response headers that describe the routing decision. An
// error status ends the attempt and gets no headers, because the prediction would tell a client without the
// engines' key what other users have sent.
func (a *Attempt) Responded(status int) http.Header {
	a.status = status
	if status == http.StatusSwitchingProtocols { // a WebSocket may be idle, so only its frames show that it is in use
		a.AwaitsClient(true)
	}
	if status >= http.StatusBadRequest {
		a.End(Completed, nil)
		return nil
	}
	if a.route.discreet {
		return http.Header{basisHeader: {a.predicted.Basis}}
	}
	headers := http.Header{
		workerHeader: {url.PathEscape(a.target.Worker)},
		rankHeader:   {a.target.RankKey},
		basisHeader:  {a.predicted.Basis},
	}
	if a.predicted.Tokens >= 0 {
		headers[predictedHeader] = []string{strconv.Itoa(a.predicted.Tokens)}
		if doubt := a.doubt(); doubt != "" {
			headers[doubtHeader] = []string{doubt}
		}
	}
	return headers
}

// Opening says how the response has begun, as far as Observe has seen it.
func (a *Attempt) Opening() scan.Opening { return a.scanner.Opening }

// Observe reads a chunk of the response before the client does.
func (a *Attempt) Observe(chunk []byte) {
	a.noteOutput(chunk)
	if a.outcome != nil {
		return
	}
	r := a.route
	idBefore := a.scanner.ID
	usageBefore := usageOf(&a.scanner)
	eventsBefore := a.scanner.Events
	a.scanner.Write(chunk)
	if id, usage := a.scanner.ID, usageOf(&a.scanner); id != "" && (id != idBefore || usage != usageBefore) {
		r.core.responses.Put(maphash.String(r.core.seed, id), storedResponse{a.target.Key, usage})
	}
	if a.scanner.Events == eventsBefore {
		return
	}
	r.core.scheduler.Progress(a.booking)
	if eventsBefore == 0 {
		a.recordFirstOutput()
	}
	if r.stream && a.scanner.Opening == scan.Served && a.scanner.Status == 0 && r.request.Targets != nil {
		r.forgetChoices()
	}
}

// forgetChoices frees the scores and the targets. Only a retry needs them, and a stream with output is never retried,
// but may last for minutes.
func (r *Route) forgetChoices() {
	r.scored.DropScores()
	r.request.Credits = nil
	r.request.PoolCredits = nil
	r.request.Holdings = nil
	r.request.Targets = nil
}

func (a *Attempt) recordFirstOutput() {
	r := a.route
	a.hasOutput.Store(true)
	a.scored.Served(a.target)
	if !r.stream {
		return
	}
	a.firstToken = time.Now()
	a.correctLength()
	a.booking.Buffered = a.scanner.Buffered()
	waited := r.core.scheduler.FirstToken(a.booking)
	if r.request.Generation {
		r.core.metrics.firstToken.Observe(waited.Seconds())
	}
}

// Ending is what a front end saw of the end of an attempt.
type Ending int

// The endings.
const (
	Completed   Ending = iota // the engine's response ended normally
	Canceled                  // the client or the gateway gave up
	Unobserved                // the gateway does not report the response
	Withheld                  // the front end or the gateway did not send the request
	Broken                    // the engine timed out or dropped the connection
	Unreachable               // no connection to the engine could be made
	NotReached                // the gateway reports that it could make no connection
	Bypassed                  // the gateway used another engine
)

// End releases the booking and accounts for the attempt. Only the first call counts.
func (a *Attempt) End(ending Ending, cause error) {
	if a.outcome != nil {
		return
	}
	c := a.route.core
	c.activity.attempts.Delete(a)
	a.outcome = a.classify(ending, cause)
	if ending == Unreachable {
		a.noteLost()
	}
	served := a.outcome.Event == health.Served
	if served && ending == Completed {
		c.scheduler.Progress(a.booking)
	}
	a.compareUsage()
	a.correctLength()
	c.models.add(a)
	a.endSpan()
	c.waits.ended(a.queue)
	c.metrics.attempted(a)
	c.metrics.forgetUnlisted(c.fleet.Load(), a.target.Worker)
	c.metrics.models.forgetUnlisted(c.fleet.Load(), a.target.Model)
	c.scheduler.End(a.booking, a.outcome)
	if ending == NotReached {
		c.scheduler.ProbeNow(a.booking)
	}
	a.relistIfAdaptersChanged(served)
}

// relistIfAdaptersChanged reads the engine's model list again if the response contradicts it.
func (a *Attempt) relistIfAdaptersChanged(served bool) {
	r := a.route
	_, seen := r.core.servedNames.Get(r.unlisted)
	switch {
	case served && r.unlisted != 0 && !seen: // the engine may have loaded an adapter for this request
		r.core.servedNames.Put(r.unlisted, struct{}{})
		a.target.Engine.Relist()
	case a.status == http.StatusNotFound && r.adapter && r.unlisted == 0: // the engine may have unloaded the request's adapter
		a.target.Engine.Relist()
	}
}

var endingStatuses = map[Ending]int{Broken: http.StatusBadGateway, Unreachable: http.StatusBadGateway, NotReached: http.StatusBadGateway}

var errNoOutput = errors.New("the request was canceled before any output")

// classify turns the ending and the response into the attempt's outcome. It is the only place that decides what an
// attempt says about its rank's health, and whether the engine may have computed the prompt.
func (a *Attempt) classify(ending Ending, cause error) *scheduler.Outcome {
	r := &a.route.request
	status := cmp.Or(a.scanner.Status, a.status)
	o := &scheduler.Outcome{Label: "canceled", Cause: cause, Status: cmp.Or(endingStatuses[ending], status)}
	if status != 0 {
		o.Label = strconv.Itoa(status)
	}
	if status >= http.StatusBadRequest {
		o.Cause = &engineapi.StatusError{Status: status}
	}
	progressed, lately := a.route.core.scheduler.Progressed(a.booking)
	hasOutput := a.scanner.Events > 0
	plainResponseBegan := status != 0 && !r.Prompt.Streamed
	refusesKey := status == http.StatusUnauthorized || status == http.StatusForbidden
	switch {
	case ending == Withheld, a.key == keyRejected && !refusesKey:
	case ending == Unreachable:
		o.Event = health.Unreachable
		o.Label = "error"
		o.Counts.Errors = 1
	case ending == Bypassed:
		o.Event = health.Refused
		o.Label = "error"
		o.Counts.Errors = 1
	case scan.Refusal(status):
		o.Event = health.Refused
		o.Counts.Errors = 1
	case scan.ServerError(status):
		o.Event = health.Failed
		o.Counts.Errors = 1
	case !r.Generation && (status == http.StatusNotFound || status == http.StatusMethodNotAllowed):
	case refusesKey:
		o.Event = health.Missed // not Rejected: a client without a key must not drive conversations from their cache
	case status >= http.StatusBadRequest:
		o.Event = health.Rejected
	case ending == Broken || ending == NotReached:
		o.Event = health.Failed
		o.Label = "error"
		o.Counts.Errors = 1
	case ending == Unobserved && status == 0:
		o.Computed = true
		o.Label = "unknown"
	case ending != Canceled, hasOutput && lately: // many clients leave at the last event, which is still a success
		o.Computed = true
		o.Event = health.Served
	case hasOutput || !r.Generation || plainResponseBegan:
		o.Computed = true
	case progressed:
		o.Computed = true
		o.Event = health.Missed
	default: // only a test can tell whether the rank is stuck
		o.Computed = true
		o.Event = health.Abandoned
		o.Cause = errNoOutput
	}
	accepted := status == http.StatusOK || ending == Unobserved
	if o.Computed && r.Generation && accepted && a.key != keyUnanswered {
		a.countHits(&o.Counts)
		if ending == Completed || a.scanner.Finished {
			o.OutputTokens = a.route.work.Output(a.scanner.OutputTokens())
		}
	}
	return o
}
