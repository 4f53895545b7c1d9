package routing_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const (
	clientTrace  = "4bf92f3577b34da6a3ce929d0e0e4736"
	clientSpan   = "00f067aa0ba902b7"
	clientParent = "00-" + clientTrace + "-" + clientSpan + "-01"
)

// startTraced starts the scenario with a tracer, and with an index that credits e1.
func (s *scenario) startTraced(options ...func(*routing.Config)) *tracetest.SpanRecorder {
	spans := tracetest.NewSpanRecorder()
	tracer := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans)).Tracer("test")
	s.start(1, append(options, func(cfg *routing.Config) { cfg.Tracer = tracer })...)
	s.credit("e1", 4)
	return spans
}

// awaitSpans waits for the names and status codes of the ended spans, in order.
func (s *scenario) awaitSpans(spans *tracetest.SpanRecorder, want string) []sdktrace.ReadOnlySpan {
	s.Helper()
	routingtest.Await(s.T, "["+want+"]", func() string {
		var got []string
		for _, span := range spans.Ended() {
			got = append(got, strings.TrimSuffix(span.Name()+" "+span.Status().Code.String(), " Unset"))
		}
		return "[" + strings.Join(got, ", ") + "]"
	})
	return spans.Ended()
}

// sendTraced returns the trace headers that e1 has received.
func (s *scenario) sendTraced(parent string) (traceParent, traceState string) {
	s.Helper()
	const body = `{"model":"m","stream":true,"prompt":"secret"}`
	_, _, err := routingtest.Send(s.Context(), s.url, "POST "+request.CompletionsPath+"?key=secret", body,
		"Authorization", "Bearer secret", "Traceparent", parent, "Tracestate", "vendor=1")
	if err != nil {
		s.Fatal(err)
	}
	_, header := s.engines[1].Last(request.CompletionsPath)
	return header.Get("Traceparent"), header.Get("Tracestate")
}

func TestSpansJoinTheClientToTheEngine(t *testing.T) {
	runScenario(t, func(s *scenario) {
		path := filepath.Join(s.TempDir(), "access.log")
		log := checked(routing.OpenAccessLog(path, "x-trace-id", false))
		s.Cleanup(log.Close)
		recorder := s.startTraced(func(cfg *routing.Config) { cfg.AccessLog = log })
		parent, state := s.sendTraced(clientParent)
		spans := s.awaitSpans(recorder, "score, wait, forward, POST /v1/completions")
		forward, call := spans[2], spans[3]
		if want := fmt.Sprintf("00-%s-%s-01", clientTrace, forward.SpanContext().SpanID()); parent != want || state != "vendor=1" {
			s.Errorf("the engine got %q and %q, want %q and the client's state", parent, state, want)
		}
		attributes := ""
		for _, span := range spans {
			wantParent := call.SpanContext().SpanID().String()
			if span == call {
				wantParent = clientSpan
			}
			if got := span.Parent(); got.TraceID().String() != clientTrace || got.SpanID().String() != wantParent {
				s.Errorf("%s has the parent %s in trace %s, want %s", span.Name(), got.SpanID(), got.TraceID(), wantParent)
			}
			for _, a := range span.Attributes() {
				attributes += fmt.Sprintf("%s=%v ", a.Key, a.Value.AsInterface())
			}
		}
		for _, want := range []string{"basis=cache", "worker=e1", "predicted_tokens=4", "model=m", "status_code=200"} {
			if !strings.Contains(attributes, want+" ") || strings.Contains(attributes, "secret") {
				s.Errorf("want %s and no secret in %s", want, attributes)
			}
		}
		routingtest.Await(s.T, `"trace_id":"`+clientTrace, func() string { return string(checked(os.ReadFile(path))) })
	})
}

func TestSpansFollowTheClientsSamplingAndIgnoreAnInvalidParent(t *testing.T) {
	runScenario(t, func(s *scenario) {
		recorder := s.startTraced()
		parent, _ := s.sendTraced("00-" + clientTrace + "-" + clientSpan + "-00")
		if !strings.HasPrefix(parent, "00-"+clientTrace) || !strings.HasSuffix(parent, "-00") || len(recorder.Started()) > 0 {
			s.Errorf("the engine got %q, and %d spans began", parent, len(recorder.Started()))
		}
		parent, state := s.sendTraced("invalid")
		call := s.awaitSpans(recorder, "score, wait, forward, POST /v1/completions")[3]
		if !strings.Contains(parent, call.SpanContext().TraceID().String()) || call.Parent().IsValid() || state != "" {
			s.Errorf("the engine got %q and %q, want only the new trace %s", parent, state, call.SpanContext().TraceID())
		}
	})
}

func TestTraceHeadersPassUnchangedWithoutATracer(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.start(1)
		s.credit("e1", 4)
		if parent, state := s.sendTraced(clientParent); parent != clientParent || state != "vendor=1" {
			s.Errorf("the engine got %q and %q", parent, state)
		}
	})
}

func TestSpansShowFailures(t *testing.T) {
	runScenario(t, func(s *scenario) {
		recorder := s.startTraced()
		s.engines[1].Fail(request.CompletionsPath, http.StatusInternalServerError)
		s.sendTraced(clientParent)
		s.awaitSpans(recorder, "score, wait, forward Error, POST /v1/completions Error")
		recorder.Reset()
		s.index.List()
		s.await("ranks 0\n")
		s.sendTraced(clientParent)
		s.awaitSpans(recorder, "score, POST /v1/completions Error")
	})
}

func TestEachAttemptHasItsSpan(t *testing.T) {
	s := &scenario{frontEnd: frontEnd{T: t}, launch: startProxy, index: routingtest.NewFake(t)}
	s.engines = []*routingtest.Fake{routingtest.NewEngine(t), routingtest.NewEngine(t)}
	recorder := s.startTraced()
	s.credit("e0", 4)
	s.engines[0].Fail(request.CompletionsPath, http.StatusServiceUnavailable)
	parent, _ := s.sendTraced(clientParent)
	retry := s.awaitSpans(recorder, "score, wait, forward Error, wait, forward, POST /v1/completions")[4]
	if !strings.Contains(parent, retry.SpanContext().SpanID().String()) {
		t.Errorf("the second engine got %q, want the span %s", parent, retry.SpanContext().SpanID())
	}
}
