package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	otlp "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// spanCollector records the service and the name of each span.
type spanCollector struct {
	otlp.UnimplementedTraceServiceServer
	received lockedBuffer
}

func (c *spanCollector) Export(_ context.Context, export *otlp.ExportTraceServiceRequest) (*otlp.ExportTraceServiceResponse, error) {
	for _, process := range export.ResourceSpans {
		for _, a := range process.Resource.Attributes {
			if a.Key == "service.name" {
				fmt.Fprint(&c.received, a.Value.GetStringValue(), ":")
			}
		}
		for _, span := range process.ScopeSpans[0].Spans {
			fmt.Fprint(&c.received, " ", span.Name)
		}
	}
	return &otlp.ExportTraceServiceResponse{}, nil
}

// serve returns the collector's URL.
func (c *spanCollector) serve(t *testing.T, protocol string) string {
	if protocol == "grpc" {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		otlp.RegisterTraceServiceServer(server, c)
		go server.Serve(l)
		t.Cleanup(server.Stop)
		return "http://" + l.Addr().String()
	}
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a partial body does not decode
		var export otlp.ExportTraceServiceRequest
		if err := proto.Unmarshal(body, &export); err != nil || r.URL.Path != "/v1/traces" {
			t.Errorf("export to %s: %v", r.URL.Path, err)
		}
		_, _ = c.Export(r.Context(), &export)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func startProxyOfOneEngine(t *testing.T) *runningRouter {
	index := routingtest.NewFake(t)
	index.List(routingtest.Worker("e", "default", routingtest.NewEngine(t).URL))
	return startRouter(t, "proxy", "--server", index.URL)
}

func TestProxyExportsItsLastSpansAtItsExit(t *testing.T) {
	for _, c := range []struct{ protocol, service, want string }{
		{"", "", "kvcluster-proxy"},
		{"grpc", "edge", "edge"},
	} {
		t.Run(c.want, func(t *testing.T) {
			cleanEnvironment(t)
			var collector spanCollector
			t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.serve(t, c.protocol))
			t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", c.protocol)
			t.Setenv("OTEL_SERVICE_NAME", c.service)
			t.Setenv("OTEL_BSP_SCHEDULE_DELAY", "3600000")
			proxy := startProxyOfOneEngine(t)
			proxy.chat("m", "hello")
			proxy.stop()
			if got, want := collector.received.String(), c.want+": score wait forward POST /v1/chat/completions"; got != want {
				t.Errorf("the collector has %q, want %q", got, want)
			}
		})
	}
}

// The SDK's timeouts are an hour, so a request or an exit that waited for the collector would hang the test.
func TestSilentCollectorHoldsNoRequestAndNoExit(t *testing.T) {
	testtier.System.Require(t)
	cleanEnvironment(t)
	collector := routingtest.NewFake(t)
	collector.Handle("/v1/traces", func(http.ResponseWriter, *http.Request) { <-t.Context().Done() })
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.URL)
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000")
	t.Setenv("OTEL_BSP_EXPORT_TIMEOUT", "3600000")
	t.Setenv("OTEL_BSP_MAX_QUEUE_SIZE", "4")
	t.Setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "4")
	proxy := startProxyOfOneEngine(t)
	for range 10 {
		if response := proxy.chat("m", "hello"); !strings.HasPrefix(response, "200 ") {
			t.Fatal(response)
		}
	}
	eventually(t, "no export has begun", func() bool { return collector.Count("/v1/traces") == 1 })
	proxy.stop()
	proxy.awaitLog("the collector did not take the last spans")
}

func TestOpenTelemetrysVariablesDecideOnSpans(t *testing.T) {
	url := new(spanCollector).serve(t, "")
	endpoint := "OTEL_EXPORTER_OTLP_ENDPOINT=" + url
	for _, c := range []struct {
		variables string
		traces    bool
		warning   string
	}{
		{"", false, ""},
		{"OTEL_SERVICE_NAME=a OTEL_EXPORTER_OTLP_METRICS_ENDPOINT=" + url, false, ""},
		{endpoint, true, ""},
		{"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=" + url, true, ""},
		{"OTEL_TRACES_EXPORTER=otlp", true, ""},
		{endpoint + " OTEL_TRACES_EXPORTER=none", false, ""},
		{endpoint + " OTEL_SDK_DISABLED=TRUE", false, ""},
		{endpoint + " OTEL_TRACES_EXPORTER=zipkin", false, "expected otlp or none"},
		{endpoint + " OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=http/json", false, "expected http/protobuf or grpc"},
		{endpoint + " OTEL_EXPORTER_OTLP_HEADERS=Authorization:secret", true, "parse headers"},
		{endpoint + " OTEL_RESOURCE_ATTRIBUTES=zone", true, "OTEL_RESOURCE_ATTRIBUTES"},
	} {
		t.Run("", func(t *testing.T) {
			cleanEnvironment(t)
			for variable := range strings.FieldsSeq(c.variables) {
				name, value, _ := strings.Cut(variable, "=")
				t.Setenv(name, value)
			}
			var cfg routing.Config
			var log lockedBuffer
			stop := startTracing(&cfg, "test", slog.New(slog.NewTextHandler(&log, nil)))
			stop()
			text := log.String()
			warnsAsExpected := strings.Contains(text, c.warning) && (text == "") == (c.warning == "")
			if traces := cfg.Tracer != nil; traces != c.traces || !warnsAsExpected || strings.Contains(text, "secret") {
				t.Errorf("%s: traces is %v, and the log has %q; want %v and %q", c.variables, traces, text, c.traces, c.warning)
			}
		})
	}
}
