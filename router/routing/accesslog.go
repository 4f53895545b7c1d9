package routing

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/accesslog"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// credentialHeaders must not be copied into the log.
var credentialHeaders = []string{"Authorization", "Proxy-Authorization", "X-Api-Key", "Api-Key", "Cookie"}

// unknownPath is logged in place of a path that is not a known route, because such a path may hold anything. A
// node's log does the same.
const unknownPath = "unknown"

// AccessLog has one line for each request of a proxy or picker.
type AccessLog struct {
	file        *accesslog.File
	traceHeader string
	zone        *time.Location
}

// OpenAccessLog appends to a file. Each line copies the request's traceHeader.
func OpenAccessLog(path, traceHeader string, localTime bool) (*AccessLog, error) {
	if slices.Contains(credentialHeaders, http.CanonicalHeaderKey(traceHeader)) {
		return nil, fmt.Errorf("the trace ID header %s would copy credentials into the access log; choose another header", traceHeader)
	}
	file := accesslog.New(path)
	if err := file.Open(); err != nil {
		return nil, err
	}
	return &AccessLog{file: file, traceHeader: traceHeader, zone: accesslog.Zone(localTime)}, nil
}

// Close writes the remaining lines. Call it once, after the front end has stopped.
func (l *AccessLog) Close() { _ = l.file.Close() }

func (l *AccessLog) lost() float64 {
	if l == nil {
		return 0
	}
	return float64(l.file.Lost())
}

// RefusedHeaders is Refused for a request that never becomes a Call, because its headers were not read.
func (f *Front) RefusedHeaders(e *request.Error, logArgs ...any) {
	f.Refused(e, logArgs...)
	(&Call{front: f, began: time.Now()}).End(e)
}

// Answered records the status that the client receives, for a front end where that may differ from the last
// attempt's status.
func (c *Call) Answered(status int) { c.status = status }

// End ends the call's span, and writes its line of the access log. A front end calls End once for each call, with the
// error that it has sent, or nil. The line has no query string, and no text of the client except the trace ID and the
// names of the model and the tenant.
func (c *Call) End(refusal *request.Error) {
	c.endSpan(refusal)
	l := c.front.core.cfg.AccessLog
	if l == nil {
		return
	}
	now := time.Now()
	r := cmp.Or(c.routed, &Route{})
	line := accesslog.Request{
		End:    now.In(l.zone),
		Took:   now.Sub(c.began),
		Trace:  cmp.Or(c.trace, c.span.traceID()),
		Method: clip(c.method),
		Path:   c.loggedPath(),
		Model:  r.model,
	}
	var failure string
	line.Status, failure = c.result(r.last, refusal)
	if c.front.core.activity.cut.Load() && (refusal == nil || refusal == request.ErrCanceled) {
		failure = "shutdown"
	}
	if r.last != nil {
		line.Model = r.last.target.Model
	}
	b := line.Append(make([]byte, 0, 512))
	if failure != "" {
		b = wire.AppendStringField(b, "error", failure)
	}
	b = wire.AppendUintField(b, "attempts", uint64(len(r.tried)))
	if terms := r.request.Terms; terms.Tenant != "" {
		b = wire.AppendStringField(b, "tenant", clip(terms.Tenant))
		b = wire.AppendStringField(b, "priority", terms.Priority.String())
	}
	if r.tried != nil || r.request.Waited > 0 {
		b = accesslog.AppendMillis(b, "routing_ms", r.delay)
		b = accesslog.AppendMillis(b, "wait_ms", r.request.Waited)
	}
	if r.last != nil {
		b = r.last.appendFields(b, c.began)
	}
	l.file.Write(accesslog.EndLine(b))
}

// loggedPath returns the path for the access log. It omits the ID of a stored response, because anyone who knows
// the ID can read the response.
func (c *Call) loggedPath() string {
	switch {
	case !c.listed && !c.prefixed:
		return unknownPath
	case strings.HasPrefix(c.route, request.ResponsesPath+"/") && !engineRoutes.contains(c.method, c.route):
		return request.ResponsesPath + "/*"
	}
	return clip(c.route)
}

// result returns the status that the client has received, or 0, and any failure that the status does not show.
func (c *Call) result(last *Attempt, refusal *request.Error) (status int, failure string) {
	switch {
	case refusal == request.ErrCanceled:
		return 0, refusal.Code
	case refusal != nil:
		return refusal.Status, reasonOf(refusal)
	case last == nil && c.status == 0:
		return 0, request.ErrCanceled.Code
	case last == nil || last.outcome == nil: // the gateway does not show the end
		return c.status, ""
	}
	status = cmp.Or(c.status, last.status)
	switch label := last.outcome.Label; {
	case label == strconv.Itoa(status):
		return status, ""
	case label == "error":
		return status, "engine_failed"
	case status != last.status:
		return status, "gateway"
	default:
		return status, label
	}
}

// appendFields appends the attempt's fields to a line of the access log. Unknown values are omitted.
func (a *Attempt) appendFields(b []byte, began time.Time) []byte {
	if !a.firstToken.IsZero() {
		b = accesslog.AppendMillis(b, "first_token_ms", a.firstToken.Sub(began))
	}
	b = wire.AppendStringField(b, "worker", a.target.Worker)
	b = wire.AppendUintField(b, "rank", uint64(a.target.Rank))
	b = wire.AppendStringField(b, "basis", a.predicted.Basis)
	if !a.route.request.Generation {
		return b
	}
	prompt := a.promptTokens()
	b = wire.AppendUintField(b, "prompt_tokens", uint64(prompt))
	if a.predicted.Expected >= 0 {
		b = wire.AppendUintField(b, "predicted_tokens", uint64(min(a.predicted.Expected, prompt)))
	}
	if a.outcome != nil && a.outcome.Counts.ReportedPromptTokens > 0 {
		b = wire.AppendUintField(b, "cached_tokens", a.outcome.Counts.ReportedTokens)
	}
	if source := a.booking.Source; source != nil {
		b = wire.AppendStringField(b, "source", source.Worker)
		b = wire.AppendUintField(b, "source_rank", uint64(source.Rank))
		b = wire.AppendUintField(b, "pulled_tokens", a.pulledTokens())
	}
	return b
}
