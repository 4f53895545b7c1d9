package driver

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"strconv"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

// RouterKind is the command that starts a router.
type RouterKind string

// The kinds of routers.
const (
	Proxy  RouterKind = "proxy"
	Picker RouterKind = "picker"
)

const completionsPath = "/v1/completions"

// Router is a running proxy or picker, to which it sends completions. For the picker it plays the gateway.
type Router struct {
	*rig.Process
	Metrics string // address

	listen string
	http   *http.Transport
	picker *grpc.ClientConn // nil for a proxy
}

// LongRouterTimeouts are flags for a busy machine, on which the default ones would skip the work that is to be observed.
var LongRouterTimeouts = []string{"--index-timeout", "10s", "--probe-timeout", "10s"}

// LaunchRouter starts a router for the index nodes and waits until it is ready. An empty metrics
// address selects a free one.
func LaunchRouter(ctx context.Context, l *rig.Launcher, kind RouterKind, nodes, metrics string, flags ...string) (*Router, error) {
	at, err := rig.FreeAddresses(2)
	if err != nil {
		return nil, err
	}
	if metrics == "" {
		metrics = at[1]
	}
	r := &Router{Metrics: metrics, listen: at[0], http: &http.Transport{MaxIdleConnsPerHost: 64}}
	args := []string{string(kind), "--server", nodes, "--listen", r.listen, "--metrics-listen", metrics}
	if kind == Picker {
		args = append(args, "--plaintext")
		if hasFlag(ctx, l, kind, publicRouting) {
			args = append(args, publicRouting)
		}
	}
	if r.Process, err = l.Run(fmt.Sprint(kind, "-", r.listen), slices.Concat(args, flags)...); err != nil {
		return nil, err
	}
	if err = r.AwaitHTTP(ctx, "http://"+metrics+"/ready"); err == nil && kind == Picker {
		r.picker, err = grpc.NewClient(r.listen, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	}
	if err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

// publicRouting makes a picker show its predictions, as one of release 1.2 does without a flag.
const publicRouting = "--public-routing"

func hasFlag(ctx context.Context, l *rig.Launcher, kind RouterKind, flag string) bool {
	args := slices.Concat(l.Command[1:], []string{string(kind), "--help"})
	help, _ := exec.CommandContext(ctx, l.Command[0], args...).Output() // the router's start reports a broken command
	return bytes.Contains(help, []byte(flag))
}

// Close kills the router.
func (r *Router) Close() {
	if r.picker != nil {
		r.picker.Close()
	}
	r.http.CloseIdleConnections()
	r.Kill()
}

// Decision is what a router's response headers say.
type Decision struct {
	Worker, Basis string
	Predicted     int // cached tokens
}

// Marked reports whether the router's scores were partial or stale.
func (d Decision) Marked() bool { return d.Basis == scoring.Partial || d.Basis == scoring.Stale }

// CompletionBody returns the completion request for a prompt.
func CompletionBody(tokens []uint32) []byte {
	b := []byte(`{"model":"` + pacedfleet.Model + `","max_tokens":1,"prompt":[`)
	b = slices.Grow(b, 7*len(tokens))
	for i, t := range tokens {
		if i > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendUint(b, uint64(t), 10)
	}
	return append(b, "]}"...)
}

// Complete sends a completion request and waits for the end of its response.
func (r *Router) Complete(ctx context.Context, body []byte) (Decision, error) {
	send := r.throughProxy
	if r.picker != nil {
		send = r.throughPicker
	}
	h, err := send(ctx, body)
	if err != nil {
		return Decision{}, errors.Join(err, r.Failure())
	}
	predicted, err := strconv.Atoi(cmp.Or(h.Get("X-Kvcluster-Predicted-Tokens"), "0")) // a request without scores has none
	return Decision{h.Get("X-Kvcluster-Worker"), h.Get("X-Kvcluster-Basis"), predicted}, err
}

func (r *Router) throughProxy(ctx context.Context, body []byte) (http.Header, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+r.listen+completionsPath, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := r.http.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("the proxy responded with %s: %.200q", res.Status, text)
	}
	return res.Header, err
}

// throughPicker follows the picker protocol, in which both bodies are streamed.
func (r *Router) throughPicker(ctx context.Context, body []byte) (http.Header, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := extprocv3.NewExternalProcessorClient(r.picker).Process(ctx)
	if err != nil {
		return nil, err
	}
	set := http.Header{}
	err = exchange(stream, set,
		&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestHeaders{
			RequestHeaders: headers(":method", http.MethodPost, ":path", completionsPath, "content-length", strconv.Itoa(len(body))),
		}},
		&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestBody{RequestBody: &extprocv3.HttpBody{Body: body, EndOfStream: true}}})
	if err != nil {
		return nil, err
	}
	return set, exchange(stream, set,
		&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_ResponseHeaders{ResponseHeaders: headers(":status", "200", "content-type", "application/json")}},
		&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_ResponseBody{ResponseBody: &extprocv3.HttpBody{Body: []byte(pacedfleet.Completion), EndOfStream: true}}})
}

func headers(pairs ...string) *extprocv3.HttpHeaders {
	m := &corev3.HeaderMap{}
	for pair := range slices.Chunk(pairs, 2) {
		m.Headers = append(m.Headers, &corev3.HeaderValue{Key: pair[0], RawValue: []byte(pair[1])})
	}
	return &extprocv3.HttpHeaders{Headers: m}
}

// exchange sends one direction of a request, and reads replies until the body has come back.
// It adds the headers that the picker sets to set.
func exchange(stream extprocv3.ExternalProcessor_ProcessClient, set http.Header, messages ...*extprocv3.ProcessingRequest) error {
	for _, m := range messages {
		if err := stream.Send(m); err != nil && !errors.Is(err, io.EOF) { // after io.EOF, Recv has the status
			return err
		}
	}
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if refusal := m.GetImmediateResponse(); refusal != nil {
			return fmt.Errorf("the picker responded with %v: %.200q", refusal.GetStatus().GetCode(), refusal.GetBody())
		}
		for _, reply := range []*extprocv3.CommonResponse{
			m.GetRequestHeaders().GetResponse(), m.GetRequestBody().GetResponse(), m.GetResponseHeaders().GetResponse(), m.GetResponseBody().GetResponse(),
		} {
			for _, h := range reply.GetHeaderMutation().GetSetHeaders() {
				set.Set(h.GetHeader().GetKey(), string(h.GetHeader().GetRawValue()))
			}
			if reply.GetBodyMutation().GetStreamedResponse().GetEndOfStream() {
				return nil
			}
		}
	}
}
