package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/go-logr/logr/funcr"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"golang.org/x/time/rate"

	"github.com/kvcluster/kvcluster/router/routing"
)

// lastSpansTimeout is how long an exit waits for the collector.
const lastSpansTimeout = 2 * time.Second

// startTracing sets a router's tracer if OpenTelemetry's variables ask for spans. Call stop when serving has ended.
//
// An invalid variable causes only a warning, because a platform often sets the variables for all of its programs.
func startTracing(cfg *routing.Config, service string, log *slog.Logger) (stop func()) {
	exporterName := wantedSpanExporter()
	if exporterName == "none" {
		return func() {}
	}
	logTracingFaults(log)
	exporter, err := newSpanExporter(exporterName)
	if err != nil {
		log.Warn("exporting no spans", "error", err)
		return func() {}
	}
	// Later options take precedence. After an error, the resource still has the valid attributes.
	process, err := resource.New(context.Background(),
		resource.WithAttributes(attribute.String("service.name", service), attribute.String("service.version", version)),
		resource.WithHost(), resource.WithTelemetrySDK(), resource.WithFromEnv())
	if err != nil {
		log.Warn("ignoring a part of OTEL_RESOURCE_ATTRIBUTES", "error", err)
	}
	// The batcher drops spans while its queue is full, so no request waits for the collector.
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter), sdktrace.WithResource(process))
	cfg.Tracer = provider.Tracer("github.com/kvcluster/kvcluster/router/routing")
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), lastSpansTimeout)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			log.Warn("the collector did not take the last spans", "error", err)
		}
	}
}

// wantedSpanExporter returns the value of OTEL_TRACES_EXPORTER, or the one that the other variables imply.
func wantedSpanExporter() string {
	implied := "none"
	if otlpSetting("ENDPOINT") != "" {
		implied = "otlp"
	}
	if strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") {
		return "none"
	}
	return cmp.Or(strings.ToLower(os.Getenv("OTEL_TRACES_EXPORTER")), implied)
}

// otlpSetting returns the exporter's variable for traces, or else that for all signals.
func otlpSetting(name string) string {
	return cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_"+name), os.Getenv("OTEL_EXPORTER_OTLP_"+name))
}

// newSpanExporter does not wait for a connection. The SDK reads the exporter's other variables.
func newSpanExporter(name string) (sdktrace.SpanExporter, error) {
	if name != "otlp" {
		return nil, fmt.Errorf("unsupported OTEL_TRACES_EXPORTER %q: expected otlp or none", name)
	}
	switch protocol := strings.ToLower(otlpSetting("PROTOCOL")); protocol {
	case "", "http/protobuf":
		return otlptracehttp.New(context.Background())
	case "grpc":
		return otlptracegrpc.New(context.Background())
	default:
		return nil, fmt.Errorf("unsupported OTEL_EXPORTER_OTLP_PROTOCOL %q: expected http/protobuf or grpc", protocol)
	}
}

// logTracingFaults sends the SDK's messages to the log. By default the SDK prints them to standard error, with the
// values of invalid variables, which may hold the collector's token.
func logTracingFaults(log *slog.Logger) {
	withoutValues := funcr.Options{RenderArgsHook: func([]any) []any { return nil }}
	otel.SetLogger(funcr.New(func(_, fault string) { log.Warn("ignoring an invalid OTEL_ variable", "error", fault) }, withoutValues))
	sometimes := &rate.Sometimes{Interval: time.Minute}
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) {
		sometimes.Do(func() {
			log.Warn("cannot export spans; routing is unaffected; check the collector and the OTEL_ variables", "error", err)
		})
	}))
}
