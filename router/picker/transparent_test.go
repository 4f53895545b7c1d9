package picker

import (
	"fmt"
	"strings"
	"testing"

	filterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// requestLine returns the headers of a request such as "GET /path".
func requestLine(line string, end bool, pairs ...string) *message {
	method, path, _ := strings.Cut(line, " ")
	return &message{Request: &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: headers(end, append(pairs, ":method", method, ":path", path)...)}}
}

// localReply returns the headers of a response that the gateway made itself.
func localReply(status string) *message {
	return &message{Request: &extprocv3.ProcessingRequest_ResponseHeaders{ResponseHeaders: headers(false, ":status", status, "content-type", "text/plain")}}
}

func newKeyedRig(t *testing.T, options ...func(*Config)) *rig {
	r := newRig(t, options...)
	for _, e := range []*routingtest.Fake{r.a, r.b, r.c} {
		e.Handle("*", routingtest.KeyedEngine(`{"id":"m"}`))
	}
	return r
}

// answered sends a request with a body, has the engine respond with 200, and returns the picker's
// last reply.
func (r *rig) answered(line, body string, pairs ...string) string {
	g := r.open().send(requestLine(line, false, pairs...), requestBody(body, true))
	defer r.await("requests_in_flight 0\n")
	defer g.cancel()
	if first := g.next(); !strings.HasPrefix(first, "request_headers") {
		return first
	}
	return g.expect(fmt.Sprintf("request_body %d true", len(body))).send(responseHeaders("200")).next()
}

func TestResponsesOfOtherFiltersPass(t *testing.T) {
	r := newRig(t, func(c *Config) { c.MaxStreams = 2 })
	held := r.open().send(requestHeaders(false), requestBody(hello[:5], false))
	held.send(localReply("408"), responseBody("timeout", true)).expect("response_headers", "response_body 7 true")
	r.await("body_bytes 0\n")
	for _, status := range []string{"403", "429", "200"} { // the last ones exceed MaxStreams
		r.open().send(localReply(status), responseBody("denied", true)).expect("response_headers", "response_body 6 true")
	}
	r.open().send(withModes(localReply("403"), duplex, filterv3.ProcessingMode_STREAMED), responseBody("denied", true)).expect("response_headers", "response_body")
}

func TestGatewaysOwnErrorsBlameOnlyAFaultyEngine(t *testing.T) {
	const reset = "upstream connect error or disconnect/reset before headers. reset reason: "
	r := newRig(t)
	fail := func(status, text string) {
		g := r.routed(withSubset(requestHeaders(false), r.a.Address()), r.a.Address()+noRank)
		g.send(localReply(status), responseBody(text, true)).expect("response_headers", fmt.Sprintf("response_body %d true", len(text)))
		r.await("requests_in_flight 0\n")
	}
	for range 4 {
		fail("504", "upstream request timeout")
		fail("503", reset+"overflow")
		fail("429", "")
	}
	if metrics := r.metrics(); strings.Contains(metrics, "rank_out{") {
		t.Error(metrics)
	}
	const refused = reset + "remote connection failure, transport failure reason: delayed connect error: Connection refused"
	fail("503", refused)
	if metrics := r.metrics(); strings.Contains(metrics, "rank_out{") {
		t.Errorf("the caller's word took out an engine that passes its probe:\n%s", metrics)
	}
	r.a.Close()
	fail("503", refused)
	r.await(`rank_out{rank="0",reason=`)
}

func TestWebSocketIsRoutedAtItsHeaders(t *testing.T) {
	r := newRig(t)
	g := r.open().send(withSubset(requestLine("GET /v1/realtime", false, "upgrade", "websocket"), r.a.Address())).expect("request_headers " + r.a.Address() + noRank)
	g.send(responseHeaders("101"), requestBody("ping", false), responseBody("pong", false)).expect("response_headers a no_prompt", "request_body 4 false", "response_body 4 false")
	r.await("requests_in_flight 1\n")
	g.cancel()
	r.await("requests_in_flight 0\n")
	if got := r.answered("POST "+request.ChatPath, hello, "upgrade", "h2c"); got != "response_headers b cache" {
		t.Errorf("a POST that offers h2c: %s", got)
	}
}

func TestModelsOfTheWholeFleetAreListed(t *testing.T) {
	r := newRig(t)
	d := routingtest.NewEngine(t)
	d.Reply("/v1/models", `{"data":[{"id":"m"},{"id":"sql","parent":"m"}]}`)
	r.index.List(routingtest.Worker("a", "default", r.a.URL), routingtest.Worker("d", "default", d.URL))
	routingtest.Await(t, `"sql"`, func() string { return string(r.server.front.ModelList()) })
	list := func(mode filterv3.ProcessingMode_BodySendMode, response ...*message) *gateway {
		request := withModes(withSubset(requestLine("GET /v1/models", true), r.a.Address()), duplex, mode)
		return r.open().send(request).expect("request_headers " + r.a.Address() + noRank).send(response...)
	}
	g := list(duplex, responseHeaders("200"), responseBody(`{"data":`, false), responseBody(`[]}`, true)).expect("response_headers -content-length -content-encoding")
	streamed := must(g.stream.Recv()).GetResponseBody().GetResponse().GetBodyMutation().GetStreamedResponse()
	replaced := must(list(filterv3.ProcessingMode_NONE, responseHeaders("200")).stream.Recv()).GetResponseHeaders().GetResponse().GetBodyMutation().GetBody()
	if !strings.Contains(string(streamed.GetBody()), `"sql"`) || !streamed.GetEndOfStream() || !strings.Contains(string(replaced), `"sql"`) {
		t.Errorf("streamed %v, replaced %s", streamed, replaced)
	}
	list(duplex, responseHeaders("401"), responseBody("no", true)).expect("response_headers", "response_body 2 true")
	list(duplex, localReply("200"), responseBody("own", true)).expect("response_headers", "response_body 3 true")
	r.await("requests_in_flight 0\n")
}

func TestOnlyAnExactInferenceRouteLearnsAboutCaches(t *testing.T) {
	r := newKeyedRig(t)
	const prompt = `{"model":"m","prompt":[1,2,3,4,5]}`
	for line, want := range map[string]string{
		"OPTIONS /v1/completions": "response_headers", "GET /v1/completions": "response_headers", "POST /team/v1/completions": "response_headers",
		"POST /metrics/v1/completions": "immediate 401", "POST /metrics?/v1/completions": "immediate 401", "POST /v1/../v1/completions": "immediate 401",
	} {
		if got := r.answered(line, prompt); got != want || r.index.Count("/query") != 0 {
			t.Errorf("%s: %s after %d queries", line, got, r.index.Count("/query"))
		}
	}
	for _, line := range []string{"POST /metrics/v1/completions", "POST /team/v1/completions"} {
		if got := r.answered(line, prompt, "authorization", routingtest.Key); got != "response_headers" {
			t.Errorf("%s with the key: %s", line, got)
		}
	}
	if n := r.index.Count("/query"); n != 1 {
		t.Errorf("%d queries; only the path that a gateway may rewrite is routed by cache", n)
	}
}

func TestKeylessRoutesNeedTheKey(t *testing.T) {
	r := newKeyedRig(t)
	trusting := newKeyedRig(t, func(c *Config) { c.GatewayAuth = true })
	lines := []string{"POST /tokenize", "POST /invocations", "POST /sleep", "POST /team/score", "POST /sleep#/v1/", "POST /%73leep"}
	for _, line := range lines {
		got := []string{r.answered(line, hello), r.answered(line, hello, "authorization", routingtest.Key), trusting.answered(line, hello)}
		if got[0] != "immediate 401" || !strings.HasPrefix(got[1], "response_headers") || !strings.HasPrefix(got[2], "response_headers") {
			t.Errorf("%s without a key, with it, and with GatewayAuth: %q", line, got)
		}
	}
	r.await(fmt.Sprintf("refusals_total{reason=\"unauthorized\"} %d\n", len(lines)))
	if got := r.answered("GET /metrics", ""); got != "immediate 401" {
		t.Errorf("an engine's response to a GET: %s", got)
	}
	if got := r.answered("GET /health", ""); got != "response_headers" {
		t.Errorf("a health check: %s", got)
	}
}

func TestCompressedBodyIsRoutedByCache(t *testing.T) {
	r := newRig(t)
	if got := r.answered("POST "+request.ChatPath, routingtest.Compress("zstd", hello), "x-body-compressed", "zstd"); got != "response_headers b cache" {
		t.Error(got)
	}
	r.await("body_bytes 0\n")
}

func TestSessionHeaderKeepsRequestsOnOneEngine(t *testing.T) {
	r := newRig(t)
	r.index.Close()
	replies := map[string]bool{}
	for i := range 8 {
		replies[r.answered("POST "+request.ChatPath, fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":"%d"}]}`, i), "x-session-id", "s")] = true
	}
	if len(replies) != 1 {
		t.Error(replies)
	}
}

func TestStalledUploadsDoNotStopOtherClients(t *testing.T) {
	r := newRig(t)
	for i := range 27 {
		r.open().send(requestHeaders(false, "content-length", fmt.Sprint([]int{24 << 20, 1 << 20}[min(i/3, 1)])), requestBody("{", false))
	}
	r.await("body_bytes 27\n")
	r.routed(requestHeaders(false), r.b.Address()+" 1")
}

func TestKeptHeadersShareABound(t *testing.T) {
	r := newRig(t, func(c *Config) { c.BodyMemory = routing.MinBodyMemory })
	large := requestLine("GET /v1/models", true, "authorization", strings.Repeat("x", routing.MinBodyMemory/6))
	first := r.open().send(withSubset(large, r.c.Address())).expect("request_headers " + r.c.Address() + noRank)
	r.open().send(large).expect("immediate 503")
	r.await(`refusals_total{reason="headers_overloaded"} 1`)
	first.cancel()
	routingtest.Await(t, "request_headers", func() string { return r.open().send(large).next() })
}

func TestCircuitBreakerCostsNoShareAndTimeoutsStartATest(t *testing.T) {
	r := newRig(t)
	fail := func(status, text string) {
		g := r.routed(requestHeaders(false), r.b.Address()+" 1")
		g.send(localReply(status), responseBody(text, true)).expect("response_headers", fmt.Sprintf("response_body %d true", len(text)))
		r.await("requests_in_flight 0\n")
	}
	for range 6 {
		fail("503", "upstream connect error or disconnect/reset before headers. reset reason: overflow")
		fail("429", "")
	}
	if n := r.b.Count(request.CompletionsPath); n > 0 {
		t.Errorf("%d tests of an engine that got no request", n)
	}
	fail("504", "upstream request timeout")
	fail("504", "upstream request timeout")
	routingtest.Await(t, "max_tokens", func() string { body, _ := r.b.Last(request.CompletionsPath); return body })
}
