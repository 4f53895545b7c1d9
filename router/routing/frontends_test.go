package routing_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvcluster/kvcluster/router/picker"
	"github.com/kvcluster/kvcluster/router/proxy"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// frontEnd is a running proxy, or a picker behind a small gateway.
type frontEnd struct {
	*testing.T
	url, monitoring string
}

type startFunc func(*testing.T, routing.Config) frontEnd

func throughBothFrontEnds(t *testing.T, test func(*testing.T, startFunc)) {
	t.Run("proxy", func(t *testing.T) { test(t, startProxy) })
	t.Run("picker", func(t *testing.T) { test(t, startPicker) })
}

func checked[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func serveUntilCleanup(t *testing.T, serve func(context.Context, net.Listener) error) (address string) {
	l := checked(net.Listen("tcp", "127.0.0.1:0"))
	served := make(chan error)
	go func() { served <- serve(t.Context(), l) }()
	t.Cleanup(func() {
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String()
}

func serveHandler(t *testing.T, h http.Handler) (url string) {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server.URL
}

func startProxy(t *testing.T, cfg routing.Config) frontEnd {
	p := checked(proxy.New(proxy.Config{Config: cfg, Drain: time.Second}, slog.New(slog.DiscardHandler)))
	return frontEnd{t, "http://" + serveUntilCleanup(t, p.Serve), serveHandler(t, p.Monitoring())}
}

func startPicker(t *testing.T, core routing.Config) frontEnd {
	cfg := picker.Defaults("")
	cfg.Config = core
	cfg.DrainDelay = 0
	cfg.Drain = time.Second
	s := checked(picker.New(cfg, slog.New(slog.DiscardHandler)))
	address := serveUntilCleanup(t, func(ctx context.Context, l net.Listener) error { return s.Serve(ctx, l, nil) })
	conn := checked(grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { conn.Close() })
	return frontEnd{t, serveHandler(t, smallGateway{extprocv3.NewExternalProcessorClient(conn)}), serveHandler(t, s.Monitoring())}
}

// smallGateway buffers requests and streams responses, as Envoy does in those modes.
type smallGateway struct {
	picker extprocv3.ExternalProcessorClient
}

func headerMessage(h http.Header, end bool, pseudo ...string) *extprocv3.HttpHeaders {
	m := &corev3.HeaderMap{}
	for i := 0; i < len(pseudo); i += 2 {
		m.Headers = append(m.Headers, &corev3.HeaderValue{Key: pseudo[i], RawValue: []byte(pseudo[i+1])})
	}
	for name := range h {
		m.Headers = append(m.Headers, &corev3.HeaderValue{Key: strings.ToLower(name), RawValue: []byte(h.Get(name))})
	}
	return &extprocv3.HttpHeaders{Headers: m, EndOfStream: end}
}

func (g smallGateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	stream := checked(g.picker.Process(r.Context()))
	body := checked(io.ReadAll(r.Body))
	var replacement []byte // of the response body
	// ask applies the picker's changes to h. It reports false if the exchange is over.
	ask := func(m *extprocv3.ProcessingRequest, h http.Header) bool {
		_ = stream.Send(m) // Recv has the error
		reply, err := stream.Recv()
		if immediate := reply.GetImmediateResponse(); immediate != nil {
			w.WriteHeader(int(immediate.GetStatus().GetCode()))
			_, _ = w.Write(immediate.GetBody())
			return false
		}
		replacement = reply.GetResponseHeaders().GetResponse().GetBodyMutation().GetBody()
		for _, c := range []*extprocv3.CommonResponse{reply.GetRequestHeaders().GetResponse(), reply.GetRequestBody().GetResponse(), reply.GetResponseHeaders().GetResponse()} {
			for _, set := range c.GetHeaderMutation().GetSetHeaders() {
				h.Set(set.Header.Key, string(set.Header.RawValue))
			}
			for _, name := range c.GetHeaderMutation().GetRemoveHeaders() {
				h.Del(name)
			}
		}
		if changed := reply.GetRequestBody().GetResponse().GetBodyMutation().GetBody(); changed != nil {
			body = changed
		}
		return err == nil
	}
	if !ask(&extprocv3.ProcessingRequest{
		Request:        &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: headerMessage(r.Header, len(body) == 0, ":method", r.Method, ":path", r.RequestURI)},
		ProtocolConfig: &extprocv3.ProtocolConfiguration{RequestBodyMode: filterv3.ProcessingMode_BUFFERED, ResponseBodyMode: filterv3.ProcessingMode_STREAMED},
	}, r.Header) {
		return
	}
	if len(body) > 0 && !ask(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestBody{RequestBody: &extprocv3.HttpBody{Body: body, EndOfStream: true}}}, r.Header) {
		return
	}
	out := checked(http.NewRequestWithContext(r.Context(), r.Method, "http://"+r.Header.Get("X-Gateway-Destination-Endpoint")+r.RequestURI, bytes.NewReader(body)))
	out.Header = r.Header
	res, err := direct.RoundTrip(out)
	if err != nil { // the client has left
		return
	}
	defer res.Body.Close()
	if !ask(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_ResponseHeaders{ResponseHeaders: headerMessage(res.Header, false, ":status", fmt.Sprint(res.StatusCode))}}, w.Header()) {
		return
	}
	if w.WriteHeader(res.StatusCode); replacement != nil {
		_, _ = w.Write(replacement)
		return
	}
	for chunk, err := make([]byte, 4096), error(nil); err == nil; w.(http.Flusher).Flush() {
		var n int
		n, err = res.Body.Read(chunk)
		ask(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_ResponseBody{ResponseBody: &extprocv3.HttpBody{Body: chunk[:n], EndOfStream: err != nil}}}, nil)
		_, _ = w.Write(chunk[:n])
	}
}

var direct = &http.Transport{DisableKeepAlives: true}

// open sends a POST, or a GET without a body. It leaves the response unread.
func (f frontEnd) open(url, body string, header ...string) *http.Response {
	method := http.MethodPost
	if body == "" {
		method = http.MethodGet
	}
	req := checked(http.NewRequestWithContext(f.Context(), method, url, strings.NewReader(body)))
	if header != nil {
		req.Header.Set(header[0], header[1])
	}
	return checked(direct.RoundTrip(req))
}

func (f frontEnd) fetch(url, body string, header ...string) (*http.Response, string) {
	res := f.open(url, body, header...)
	defer res.Body.Close()
	return res, string(checked(io.ReadAll(res.Body)))
}

func (f frontEnd) post(path, body string, header ...string) (*http.Response, string) {
	return f.fetch(f.url+path, body, header...)
}

func (f frontEnd) metrics() string {
	_, text := f.fetch(f.monitoring+"/metrics", "")
	return text
}

func (f frontEnd) awaitModels(part string) {
	f.Helper()
	routingtest.Await(f.T, part, func() string { _, text := f.fetch(f.url+routing.ModelsPath, ""); return text })
}
