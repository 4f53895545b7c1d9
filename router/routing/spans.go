package routing

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/kvcluster/kvcluster/router/routing/request"
)

// With Config.Tracer, each call has a span that continues the client's trace. Its children are the stages:
//
//	POST /v1/chat/completions
//	  score     parsing, tokenizing and the query of the index
//	  wait      until an engine is booked, once for each attempt
//	  forward   the attempt, which is the parent of the engine's spans
//
// Spans hold no more of a request than the access log does. Without a tracer, every span is nil, and the client's
// trace headers reach the engine unchanged.

// The headers of W3C Trace Context.
const (
	traceParentHeader = "traceparent"
	traceStateHeader  = "tracestate"
)

// callSpan is the span of a Call.
type callSpan struct {
	trace.Span
	tracer trace.Tracer
	parent context.Context // holds the span, for its children
}

// beginSpan returns nil without a tracer.
func (c *Call) beginSpan(header func(name string) []string) *callSpan {
	tracer := c.front.core.cfg.Tracer
	if tracer == nil {
		return nil
	}
	client := propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{
		traceParentHeader: cmp.Or(header(traceParentHeader)...),
		traceStateHeader:  strings.Join(header(traceStateHeader), ","),
	})
	name := "HTTP" // the method of an unlisted route may be any text
	if c.listed {
		name = c.method + " " + c.loggedPath()
	}
	parent, span := tracer.Start(client, name, trace.WithSpanKind(trace.SpanKindServer))
	return &callSpan{Span: span, tracer: tracer, parent: parent}
}

// begin starts the span of a stage. It returns nil if s is nil.
func (s *callSpan) begin(stage string, kind trace.SpanKind) trace.Span {
	if s == nil {
		return nil
	}
	_, span := s.tracer.Start(s.parent, stage, trace.WithSpanKind(kind))
	return span
}

// traceID returns "" if s is nil.
func (s *callSpan) traceID() string {
	if s == nil {
		return ""
	}
	return s.SpanContext().TraceID().String()
}

// endSpan takes the error that the client has received, or nil.
func (c *Call) endSpan(refusal *request.Error) {
	if c.span == nil {
		return
	}
	r := cmp.Or(c.routed, &Route{})
	if r.last != nil && r.last.outcome == nil { // the gateway does not show the end
		r.last.endSpan()
	}
	status, failure := c.result(r.last, refusal)
	c.span.SetAttributes(attribute.String("http.request.method", clip(c.method)), attribute.String("http.route", c.loggedPath()))
	if r.model != "" {
		c.span.SetAttributes(attribute.String("gen_ai.request.model", r.model))
	}
	if status != 0 {
		c.span.SetAttributes(attribute.Int("http.response.status_code", status))
	}
	if failure != "" {
		c.span.SetAttributes(attribute.String("error.type", failure))
	}
	brokenByEngine := refusal == nil && r.last != nil && r.last.outcome != nil && r.last.outcome.Counts.Errors > 0
	if status >= http.StatusInternalServerError || brokenByEngine {
		c.span.SetStatus(codes.Error, failure)
	}
	c.span.End()
}

// endScoreSpan takes nil for a request without spans.
func (r *Route) endScoreSpan(span trace.Span) {
	if span == nil {
		return
	}
	span.SetAttributes(attribute.String("kvcluster.basis", r.scored.Basis))
	span.End()
}

// endWaitSpan takes nil for a request without spans.
func (r *Route) endWaitSpan(span trace.Span) {
	if span == nil {
		return
	}
	terms := r.request.Terms
	span.SetAttributes(attribute.String("kvcluster.tenant", clip(terms.Tenant)), attribute.String("kvcluster.priority", terms.Priority.String()))
	span.End()
}

// traceHeaders make the attempt's span the parent of the engine's.
func (a *Attempt) traceHeaders() []Header {
	if a.span == nil {
		return nil
	}
	values := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(trace.ContextWithSpan(context.Background(), a.span), values)
	return []Header{{traceParentHeader, values[traceParentHeader]}, {traceStateHeader, values[traceStateHeader]}}
}

// endSpan ends the attempt's span, if it has one. Only the first call counts.
func (a *Attempt) endSpan() {
	if a.span == nil {
		return
	}
	a.span.SetAttributes(attribute.String("kvcluster.worker", a.target.Worker), attribute.Int("kvcluster.rank", int(a.target.Rank)))
	if a.predicted.Expected >= 0 {
		a.span.SetAttributes(attribute.Int("kvcluster.predicted_tokens", a.predicted.Expected))
	}
	if !a.firstToken.IsZero() {
		a.span.AddEvent("first token", trace.WithTimestamp(a.firstToken))
	}
	if o := a.outcome; o != nil {
		a.span.SetAttributes(attribute.String("kvcluster.outcome", o.Label))
		if o.Counts.ReportedPromptTokens > 0 {
			a.span.SetAttributes(attribute.Int("kvcluster.cached_tokens", int(o.Counts.ReportedTokens)))
		}
		if o.Counts.Errors > 0 {
			a.span.SetStatus(codes.Error, o.Label)
		}
	}
	a.span.End()
}
