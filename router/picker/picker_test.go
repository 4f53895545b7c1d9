package picker

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const hello = `{"model":"m","messages":[]}`

// rig is a picker for the engines a, b and c. Worker b has two ranks, and the index credits its second.
type rig struct {
	*testing.T
	index, a, b, c *routingtest.Fake
	server         *Server
	address        string
	conn, probes   *grpc.ClientConn
	stop           func()
	stopped        chan struct{}
}

func newRig(t *testing.T, options ...func(*Config)) *rig {
	r := &rig{T: t, index: routingtest.NewFake(t), a: routingtest.NewEngine(t), b: routingtest.NewEngine(t), c: routingtest.NewEngine(t), stopped: make(chan struct{})}
	r.index.Reply("/query", `{"instances":{"b":{"gpu":4,"cpu":4,"disk":4,"dp":{"1":4}}}}`)
	r.index.List(routingtest.Worker("a", "default", r.a.URL), routingtest.Worker("b", "default", r.b.URL, r.b.URL),
		routingtest.Worker("c", "default", strings.Replace(r.c.URL, "127.0.0.1", "localhost", 1)))
	cfg := Defaults("")
	cfg.Config = routingtest.Config(r.index)
	cfg.DrainDelay = 0
	cfg.Drain = routingtest.Timeout
	cfg.UnobservedFor = time.Hour
	cfg.TLS = must(SelfSigned())
	for _, option := range options {
		option(&cfg)
	}
	r.server = must(New(cfg, slog.New(slog.DiscardHandler)))
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	health := must(net.Listen("tcp", "127.0.0.1:0"))
	ctx, stop := context.WithCancel(t.Context())
	go func() {
		defer close(r.stopped)
		if err := r.server.Serve(ctx, l, health); err != nil {
			t.Error(err)
		}
	}()
	r.address = l.Addr().String()
	r.stop = stop
	r.conn = r.dial()
	r.probes = must(grpc.NewClient(health.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { r.conn.Close(); r.probes.Close(); <-r.stopped })
	r.await("ranks 4\n")
	routingtest.Await(t, r.c.Address(), func() string { // once its name is resolved
		x := r.open()
		x.send(withSubset(requestHeaders(true), r.c.Address()))
		defer x.cancel()
		return x.next()
	})
	r.await("requests_in_flight 0\n")
	return r
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (r *rig) dial(options ...grpc.DialOption) *grpc.ClientConn {
	unverified := grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}))
	return must(grpc.NewClient(r.address, append(options, unverified)...))
}

func (r *rig) metrics() string {
	w := httptest.NewRecorder()
	r.server.Monitoring().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	return w.Body.String()
}

func (r *rig) await(metric string) {
	r.Helper()
	routingtest.Await(r.T, "kvcluster_proxy_"+metric, r.metrics)
}

func (r *rig) health(service string) string {
	res, err := healthv1.NewHealthClient(r.probes).Check(r.Context(), &healthv1.HealthCheckRequest{Service: service})
	return fmt.Sprint(res.GetStatus(), " ", status.Code(err))
}

// gateway is the gateway's side of one request.
type gateway struct {
	*rig
	stream         extprocv3.ExternalProcessor_ProcessClient
	cancel         func()
	sidecarHeaders []string // that the replies have removed
}

func (r *rig) open() *gateway {
	// A deadline would reach the server, and end a booking that a test expects to end otherwise.
	ctx, cancel := context.WithCancel(context.Background())
	timeout := time.AfterFunc(routingtest.Timeout, cancel)
	r.Cleanup(func() { timeout.Stop(); cancel() })
	return &gateway{r, must(extprocv3.NewExternalProcessorClient(r.conn).Process(ctx)), cancel, nil}
}

func (g *gateway) send(messages ...*extprocv3.ProcessingRequest) *gateway {
	for _, m := range messages {
		if err := g.stream.Send(m); err != nil && !errors.Is(err, io.EOF) { // Recv has the status
			g.Fatal(err)
		}
	}
	return g
}

// next describes the next reply.
func (g *gateway) next() string {
	m, err := g.stream.Recv()
	if err != nil {
		return fmt.Sprint("closed ", status.Code(err))
	}
	if i := m.GetImmediateResponse(); i != nil {
		return fmt.Sprint("immediate ", int(i.GetStatus().GetCode()))
	}
	kind := m.ProtoReflect().WhichOneof(m.ProtoReflect().Descriptor().Oneofs().Get(0)).Name()
	words := []string{string(kind)}
	for _, c := range []*extprocv3.CommonResponse{
		m.GetRequestHeaders().GetResponse(), m.GetRequestBody().GetResponse(), m.GetResponseHeaders().GetResponse(), m.GetResponseBody().GetResponse(),
	} {
		set := map[string]string{}
		for _, h := range c.GetHeaderMutation().GetSetHeaders() {
			set[h.Header.Key] = string(h.Header.RawValue)
			if h.AppendAction != corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD {
				g.Errorf("%s does not overwrite", h.Header.Key)
			}
		}
		if destination := set[destinationKey]; destination != "" {
			if meta := m.GetDynamicMetadata().GetFields()[balancerSpace].GetStructValue().GetFields()[destinationKey].GetStringValue(); meta != destination || !c.ClearRouteCache {
				g.Errorf("destination %s has metadata %q, cleared route cache %v", destination, meta, c.ClearRouteCache)
			}
		}
		for _, key := range []string{destinationKey, "x-data-parallel-rank", "x-kvcluster-worker", "x-kvcluster-basis"} {
			if value, ok := set[key]; ok {
				words = append(words, value)
			}
		}
		for _, key := range c.GetHeaderMutation().GetRemoveHeaders() {
			if slices.Contains(routingtest.SidecarHeaders, key) {
				g.sidecarHeaders = append(g.sidecarHeaders, key)
			} else if key != "x-override-routed-dp-rank" { // every destination removes it
				words = append(words, "-"+key)
			}
		}
		if s := c.GetBodyMutation().GetStreamedResponse(); s != nil {
			words = append(words, fmt.Sprint(len(s.Body), " ", s.EndOfStream))
		}
	}
	return strings.Join(words, " ")
}

func (g *gateway) expect(replies ...string) *gateway {
	g.Helper()
	for _, want := range replies {
		if got := g.next(); got != want {
			g.Fatalf("got %q, want %q", got, want)
		}
	}
	return g
}

func headers(end bool, pairs ...string) *extprocv3.HttpHeaders {
	h := &extprocv3.HttpHeaders{Headers: &corev3.HeaderMap{}, EndOfStream: end}
	for i := 0; i < len(pairs); i += 2 {
		h.Headers.Headers = append(h.Headers.Headers, &corev3.HeaderValue{Key: pairs[i], RawValue: []byte(pairs[i+1])})
	}
	return h
}

type message = extprocv3.ProcessingRequest

func requestHeaders(end bool, pairs ...string) *message {
	pairs = append(pairs, ":method", "POST", ":path", request.ChatPath+"?x=1", destinationKey, "192.0.2.1:80")
	return &message{Request: &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: headers(end, pairs...)}}
}

func requestBody(body string, end bool) *message {
	return &message{Request: &extprocv3.ProcessingRequest_RequestBody{RequestBody: &extprocv3.HttpBody{Body: []byte(body), EndOfStream: end}}}
}

func responseHeaders(status string, pairs ...string) *message {
	return &message{Request: &extprocv3.ProcessingRequest_ResponseHeaders{ResponseHeaders: headers(false, append(pairs, ":status", status, "server", "uvicorn")...)}}
}

func responseBody(body string, end bool) *message {
	return &message{Request: &extprocv3.ProcessingRequest_ResponseBody{ResponseBody: &extprocv3.HttpBody{Body: []byte(body), EndOfStream: end}}}
}

func withMetadata(m *message, namespace, key string, value any) *message {
	m.MetadataContext = &corev3.Metadata{FilterMetadata: map[string]*structpb.Struct{namespace: must(structpb.NewStruct(map[string]any{key: value}))}}
	return m
}

func withSubset(m *message, subset any) *message {
	return withMetadata(m, subsetHintSpace, subsetKey, subset)
}

func withModes(m *message, request, response filterv3.ProcessingMode_BodySendMode) *message {
	m.ProtocolConfig = &extprocv3.ProtocolConfiguration{RequestBodyMode: request, ResponseBodyMode: response}
	return m
}

const noRank = " -x-data-parallel-rank"

// routed sends a chat and reads the replies that return it, with the expected destination.
func (r *rig) routed(first *message, destination string) *gateway {
	r.Helper()
	return r.open().send(first, requestBody(hello, true)).expect("request_headers "+destination, "request_body 27 true")
}

func TestStreamedExchange(t *testing.T) {
	r := newRig(t)
	g := r.open().send(requestHeaders(false), requestBody(hello[:5], false), requestBody(hello[5:]+strings.Repeat(" ", maxChunk), true))
	g.expect("request_headers "+r.b.Address()+" 1", "request_body 32000 false", "request_body 27 true")
	g.send(responseHeaders("200"), responseBody(`{"meta_info":{"cached_tok`, false), responseBody(`ens":2}}`, true))
	g.expect("response_headers b cache", "response_body 25 false", "response_body 8 true")
	for _, metric := range []string{"requests_in_flight 0\n", "body_bytes 0\n", "actual_cached_tokens_total 2\n"} {
		r.await(metric)
	}
}

func TestTrailersEndABody(t *testing.T) {
	r := newRig(t)
	g := r.open().send(requestHeaders(false), requestBody(hello, false), &message{Request: &extprocv3.ProcessingRequest_RequestTrailers{RequestTrailers: &extprocv3.HttpTrailers{}}})
	g.expect("request_headers "+r.b.Address()+" 1", "request_body 27 false", "request_trailers")
	g.send(responseHeaders("200"), &message{Request: &extprocv3.ProcessingRequest_ResponseTrailers{ResponseTrailers: &extprocv3.HttpTrailers{}}})
	g.expect("response_headers b cache", "response_trailers")
	r.await("requests_in_flight 0\n")
}

func TestOtherBodyModes(t *testing.T) {
	r := newRig(t, func(c *Config) { c.UnobservedFor = time.Millisecond })
	g := r.open().send(withModes(requestHeaders(false), filterv3.ProcessingMode_BUFFERED, filterv3.ProcessingMode_STREAMED)).expect("request_headers -" + destinationKey)
	g.send(requestBody(hello, true), responseHeaders("200"), responseBody("{}", true)).expect("request_body "+r.b.Address()+" 1", "response_headers b cache", "response_body")

	g = r.open().send(withModes(requestHeaders(false), filterv3.ProcessingMode_STREAMED, filterv3.ProcessingMode_NONE)).expect("request_headers " + r.a.Address() + noRank)
	g.send(requestBody(hello, true), responseHeaders("200", "content-type", "text/event-stream")).expect("request_body", "response_headers a no_prompt")
	r.await("requests_in_flight 1\n")
	g.cancel()
	r.await("requests_in_flight 0\n")
}

func TestNGINX(t *testing.T) {
	for unobservedFor, inFlight := range map[time.Duration]string{time.Hour: "1", time.Millisecond: "0"} {
		r := newRig(t, func(c *Config) { c.UnobservedFor = unobservedFor })
		g := r.routed(&message{Request: &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: &extprocv3.HttpHeaders{
			Headers: &corev3.HeaderMap{Headers: []*corev3.HeaderValue{{Key: "Authorization", Value: "Bearer key"}}},
		}}}, r.b.Address()+" 1")
		if err := g.stream.CloseSend(); err != nil {
			t.Fatal(err)
		}
		if _, err := g.stream.Recv(); !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
		r.await("requests_in_flight " + inFlight + "\n")
		var keys string
		for _, e := range []*routingtest.Fake{r.a, r.b, r.c} {
			_, h := e.Last("/tokenize")
			keys += h.Get("Authorization")
		}
		if !strings.Contains(keys, "Bearer key") {
			t.Errorf("the tokenizers received %q", keys)
		}
	}
}

func TestSubsets(t *testing.T) {
	r := newRig(t)
	r.routed(withSubset(requestHeaders(false), []any{"192.0.2.1:80", r.a.Address()}), r.a.Address()+noRank)
	r.routed(withSubset(requestHeaders(false), "junk, "+r.c.Address()), r.c.Address()+noRank)
	r.routed(withSubset(requestHeaders(false), []any{"127.0.0.1"}), r.b.Address()+" 1")
	for _, subset := range []any{[]any{}, "", []any{"192.0.2.1:80"}, 7} {
		r.open().send(withSubset(requestHeaders(true), subset)).expect("immediate 503")
	}
}

func TestServedEndpointMovesTheBooking(t *testing.T) {
	r := newRig(t, func(c *Config) { c.Fallbacks = 2 })
	g := r.routed(withSubset(requestHeaders(false), r.a.Address()+","+r.c.Address()), r.a.Address()+","+r.c.Address()+noRank)
	g.send(withMetadata(responseHeaders("200"), balancerSpace, servedKey, r.c.Address())).expect("response_headers c cache")
	r.await(`requests_total{status="error",worker="a"} 1`)
	r.await("requests_in_flight 1\n")
	g.cancel()

	g = r.routed(requestHeaders(false), r.b.Address()+" 1") // no other engine understands the rank
	g.send(withMetadata(responseHeaders("200"), balancerSpace, servedKey, "192.0.2.1:80"), responseBody("", true)).expect("response_headers", "response_body 0 true")
	r.await("requests_in_flight 0\n")
}

func TestErrorResponsesAffectHealthAndRevealNothing(t *testing.T) {
	r := newRig(t)
	r.a.Fail(request.CompletionsPath, 500) // the test that follows repeated errors
	for _, status := range []string{"401", "500", "502", "504"} {
		r.routed(withSubset(requestHeaders(false), r.a.Address()), r.a.Address()+noRank).send(responseHeaders(status)).expect("response_headers")
	}
	r.await(`rank_out{rank="0",reason="errors",worker="a"} 1`)
}

func TestPicksByLoadWithoutScores(t *testing.T) {
	r := newRig(t)
	r.index.Close()
	r.routed(requestHeaders(false), r.a.Address()+noRank).send(responseHeaders("200")).expect("response_headers a index_failed")
	r.open().send(requestHeaders(false), requestBody("no JSON", true)).expect("request_headers "+r.b.Address()+" 0", "request_body 7 true")
	r.open().send(requestHeaders(false), requestBody(`{"model":"x"}`, true)).expect("request_headers " + r.b.Address() + " 1")
}

func TestLimits(t *testing.T) {
	r := newRig(t, func(c *Config) { c.MaxStreams = 1 })
	idle := func() { routingtest.Await(t, "0", func() string { return fmt.Sprint(r.server.streams.Load()) }) }
	idle()
	r.open().send(requestHeaders(false, "content-length", fmt.Sprint(budget.MaxBody+1))).expect("immediate 413")
	idle()
	r.open().send(requestBody(hello, true)).expect("closed FailedPrecondition")
	idle()
	r.routed(requestHeaders(false), r.b.Address()+" 1")
	r.open().send(requestHeaders(false)).expect("immediate 429")
}

func TestMessagesThatAreRefused(t *testing.T) {
	r := newRig(t)
	r.open().send(requestHeaders(false), requestBody(strings.Repeat(" ", budget.MaxBody+1), true)).expect("immediate 413")
	r.open().send(requestHeaders(false), requestBody(strings.Repeat(" ", maxMessage), true)).expect("closed ResourceExhausted")
	r.await("body_bytes 0\n")

	g := r.open()
	g.stream = must(extprocv3.NewExternalProcessorClient(r.conn).Process(t.Context(), grpc.UseCompressor(gzip.Name)))
	g.send(requestHeaders(true)).expect("closed Unimplemented")
}

func TestNoEngine(t *testing.T) {
	r := newRig(t)
	r.index.List()
	r.await("ranks 0\n")
	r.open().send(requestHeaders(true)).expect("immediate 503")
}

func TestUnfinishedRequestTimesOut(t *testing.T) {
	r := newRig(t, func(c *Config) { c.RequestTimeout = 200 * time.Millisecond })
	r.open().send(requestHeaders(false, "content-length", "1000")).expect("closed DeadlineExceeded")
	r.await("body_bytes 0\n")
}

// silentConn drops all traffic once told to, like a gateway whose machine is gone.
type silentConn struct {
	net.Conn
	gone context.Context
}

func (c silentConn) Write(p []byte) (int, error) {
	if c.gone.Err() != nil {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func TestVanishedGatewayEndsItsBookings(t *testing.T) {
	r := newRig(t, func(c *Config) { c.Keepalive, c.RequestTimeout = 2*time.Second, time.Hour })
	gone, vanish := context.WithCancel(t.Context())
	r.conn.Close()
	r.conn = r.dial(grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		conn, err := net.Dial("tcp", address)
		return silentConn{conn, gone}, err
	}))
	r.routed(requestHeaders(false), r.b.Address()+" 1")
	vanish()
	r.await("requests_in_flight 0\n")
}

func TestHealthAndDraining(t *testing.T) {
	r := newRig(t)
	const service = "envoy.service.ext_proc.v3.ExternalProcessor"
	check := func(want map[string]string) {
		t.Helper()
		for name, want := range want {
			routingtest.Await(t, "<"+want, func() string { return "<" + r.health(name) })
		}
	}
	check(map[string]string{"liveness": "SERVING OK", "readiness": "SERVING OK", service: "SERVING OK", "other": "UNKNOWN NotFound"})
	g := r.routed(requestHeaders(false), r.b.Address()+" 1")
	r.stop()
	check(map[string]string{"liveness": "SERVING OK", "readiness": "NOT_SERVING OK", service: "NOT_SERVING OK"})
	g.send(responseHeaders("200"), responseBody("{}", true)).expect("response_headers b cache", "response_body 2 true")
	select {
	case <-r.stopped:
		t.Fatal("stopped before the gateway closed its stream")
	default:
	}
	g.cancel()
	<-r.stopped
}

// Only the picker can end a request on a frozen engine, because the gateway keeps waiting.
func TestDrainLastsWhileTheEngineResponds(t *testing.T) {
	const probeTimeout = 100 * time.Millisecond
	r := newRig(t, func(c *Config) {
		c.Drain = 0
		c.ProbeInterval = probeTimeout
		c.ProbeTimeout = probeTimeout
	})
	r.open().send(withSubset(requestHeaders(true), r.a.Address())).expect("request_headers " + r.a.Address() + noRank)
	r.stop()
	select {
	case <-r.stopped:
		t.Fatal("stopped while the engine was working")
	case <-time.After(r.server.cfg.StallTimeout() + 5*probeTimeout):
	}
	r.a.Handle("*", routingtest.Stall)
	select {
	case <-r.stopped:
	case <-time.After(routingtest.Timeout / 2):
		t.Error("still waiting for a frozen engine")
	}
}
