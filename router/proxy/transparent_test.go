package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// newKeyedRig is newRig with engines that have an API key.
func newKeyedRig(t *testing.T, options ...func(*Config)) *rig {
	r := newRig(t, options...)
	r.a.Handle("*", routingtest.KeyedEngine(`{"id":"m"}`))
	r.b.Handle("*", routingtest.KeyedEngine(`{"id":"m"},{"id":"alias"},{"id":"sql","parent":"m"}`))
	return r
}

// request sends a request line such as "GET /path" with the key, unless the header pairs replace it.
func (r *rig) request(line, body string, pairs ...string) (*http.Response, string) {
	r.Helper()
	res, text, err := routingtest.Send(r.Context(), r.url, line, body, pairs...)
	if err != nil {
		r.Fatal(err)
	}
	return res, text
}

func (r *rig) dial(text string) net.Conn {
	r.Helper()
	return routingtest.Dial(r.T, r.url, text)
}

func (r *rig) readResponse(from io.Reader) *http.Response {
	r.Helper()
	res, err := http.ReadResponse(bufio.NewReader(from), nil)
	if err != nil {
		r.Fatal(err)
	}
	return res
}

func (r *rig) awaitRefusals(reason string, n int) {
	r.Helper()
	r.await("/metrics", fmt.Sprintf("kvcluster_proxy_refusals_total{reason=%q} %d\n", reason, n))
}

func TestClientRoutesAreServedOnlyWithTheKey(t *testing.T) {
	r := newKeyedRig(t, func(c *Config) { c.Routes = []string{"/version", "POST /plugin/*"} })
	for _, line := range []string{
		"POST /rerank", "POST /v1/rerank", "POST /v2/rerank", "POST /score", "POST /v1/score", "POST /classify", "POST /pooling", "POST /v2/embed",
		"POST /tokenize", "POST /v1/tokenize", "POST /detokenize", "POST /v1/responses/render", "POST /v1/audio/translations", "POST /invocations",
		"POST /generate", "PUT /generate", "POST /inference/v1/generate", "POST /api/chat", "GET /v1/models/org/m", "GET /tokenizer_info",
		"POST /v1/chat/completions/batch?x=%20", "GET /version", "POST /plugin/a/b",
	} {
		if res, text := r.request(line, `{"model":"m"}`); res.StatusCode != http.StatusOK || !strings.Contains(text, line) {
			t.Errorf("%s: %d %s", line, res.StatusCode, text)
		}
		for _, key := range []string{"", "Bearer wrong"} {
			if res, text := r.request(line, `{"model":"m"}`, "Authorization", key); res.StatusCode != http.StatusUnauthorized || strings.Contains(fmt.Sprint(res.Header), "Kvcluster") {
				t.Errorf("%s with %q: %d %v %s", line, key, res.StatusCode, res.Header, text)
			}
		}
	}
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
}

func TestKeyIsCheckedAtTheEngineThatServes(t *testing.T) {
	r := newKeyedRig(t)
	r.a.Handle("*", nil) // needs no key
	r.a.Reply("/score", "{}")
	for range 2 {
		for model, want := range map[string]int{"m": 0, "sql": http.StatusUnauthorized} {
			if res, _ := r.request("POST /score", `{"model":"`+model+`"}`, "Authorization", ""); want != 0 && res.StatusCode != want {
				t.Errorf("%s: status %d", model, res.StatusCode)
			}
		}
	}
	if r.a.Count("/score") == 0 || r.b.Count("/score") != 0 {
		t.Errorf("the open engine served %d requests without a key, and the other %d", r.a.Count("/score"), r.b.Count("/score"))
	}
	r.b.Fail("*", http.StatusInternalServerError)
	if res, _ := r.request("POST /score", `{"model":"sql"}`); res.StatusCode != http.StatusServiceUnavailable || r.b.Count("/score") != 0 {
		t.Errorf("with an unchecked key: status %d", res.StatusCode)
	}
}

func TestAdministrativeRoutesStayClosed(t *testing.T) {
	r := newKeyedRig(t, func(c *Config) { c.Routes = []string{"POST /plugin/*"} })
	lines := []string{
		"POST /flush_cache", "POST /sleep", "POST /v1/load_lora_adapter", "POST /v1/fault_tolerance/apply", "GET /server_info", "OPTIONS /sleep",
		"POST /metrics/v1/completions", "GET /v1/completions", "DELETE /v1/models/m", "GET /plugin/a", "POST /plugin/../sleep", "POST /plugin/%2e%2e/sleep",
		"GET /v1/models/..%2F..%2Fserver_info", "GET /v1/models/..%5Cserver_info", "POST //tokenize",
	}
	for _, line := range lines {
		if res, text := r.request(line, hello); res.StatusCode != http.StatusNotFound || !strings.Contains(text, "--allow-route") {
			t.Errorf("%s: %d %s", line, res.StatusCode, text)
		}
	}
	r.awaitRefusals("unknown_route", len(lines))
	if n := strings.Count(r.log.String(), "refused a request: unknown_route"); n == 0 || n > len(lines)/2 {
		t.Errorf("%d log lines for %d refusals", n, len(lines))
	}
}

func TestOnlyInferenceLearnsAboutCaches(t *testing.T) {
	r := newKeyedRig(t)
	res, text := r.request("OPTIONS "+chatPath, hello, "Authorization", "", "Origin", "https://app.example")
	if !strings.Contains(text, "OPTIONS") || res.Header.Get("Access-Control-Allow-Origin") != "*" || strings.Contains(fmt.Sprint(res.Header), "Kvcluster") {
		t.Errorf("preflight: %d %v %s", res.StatusCode, res.Header, text)
	}
	for _, line := range []string{"POST /tokenize", "POST /v1/messages/count_tokens", "POST " + chatPath + "/render", "PUT /generate", "GET /v1/models/v1/completions"} {
		r.request(line, hello)
	}
	if n := r.index.Count("/query"); n != 0 {
		t.Errorf("%d queries", n)
	}
	r.b.Fail("*", http.StatusTemporaryRedirect)
	if res, _ := r.request("POST "+completionsPath, `{"model":"sql","prompt":[1,2,3,4,5]}`); strings.Contains(fmt.Sprint(res.Header), "Kvcluster") {
		t.Errorf("redirect: %v", res.Header)
	}
}

func TestBrowsersGetTheFleetsModelsWithCORSHeaders(t *testing.T) {
	r := newKeyedRig(t)
	for range 4 {
		if res, text := r.request("GET /v1/models", "", "Origin", "https://app.example"); !strings.Contains(text, `"sql"`) || res.Header.Get("Access-Control-Allow-Origin") != "*" {
			t.Errorf("%d %v %s", res.StatusCode, res.Header, text)
		}
	}
	if res, text := r.request("GET /v1/models", "", "Origin", "https://app.example", "Authorization", ""); res.StatusCode != http.StatusUnauthorized {
		t.Errorf("without the key: %s", text)
	}
}

func TestCompressedBodiesAreRoutedByCacheAndForwardedUnchanged(t *testing.T) {
	r := newRig(t)
	for _, c := range [][2]string{{"X-Body-Compressed", "zstd"}, {"Content-Encoding", "zstd"}, {"Content-Encoding", "gzip"}, {"Content-Encoding", "deflate"}} {
		body := routingtest.Compress(c[1], hello)
		res, text := r.request("POST "+chatPath, body, c[0], c[1])
		if got, h := r.b.Last(chatPath); res.Header.Get("X-Kvcluster-Predicted-Tokens") != "4" || got != body || h.Get(c[0]) != c[1] {
			t.Errorf("%v: %d %v %s", c, res.StatusCode, res.Header, text)
		}
	}
	for _, encoding := range []string{"br", "zstd"} {
		if res, text := r.request("POST "+chatPath, "undecodable", "Content-Encoding", encoding); res.StatusCode != http.StatusUnsupportedMediaType {
			t.Errorf("%s: %d %s", encoding, res.StatusCode, text)
		}
	}
	if res, _ := r.request("POST "+chatPath, routingtest.Compress("zstd", strings.Repeat(" ", budget.MaxBody+1)), "Content-Encoding", "zstd"); res.StatusCode != http.StatusRequestEntityTooLarge {
		t.Errorf("a body that expands beyond the limit: status %d", res.StatusCode)
	}
	r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
}

func TestModelInAFormOrURLSelectsItsEngines(t *testing.T) {
	r := newKeyedRig(t)
	form, contentType := routingtest.Form("alias")
	for range 3 {
		for line, body := range map[string]string{"POST /v1/audio/transcriptions": form, "GET /v1/models/alias": "", "GET /v1/realtime?model=alias": ""} {
			if res, text := r.request(line, body, "Content-Type", contentType); res.Header.Get("X-Kvcluster-Worker") != "b" {
				t.Errorf("%s: %d %v %s", line, res.StatusCode, res.Header, text)
			}
		}
	}
	if got, _ := r.b.Last("/v1/audio/transcriptions"); got != form {
		t.Errorf("the engine received %q", got)
	}
}

func TestCleartextHTTP2(t *testing.T) {
	r := newRig(t)
	r.b.Handle(chatPath, openStream)
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	req, _ := http.NewRequestWithContext(ctx, "POST", r.url+chatPath, strings.NewReader(`{"model":"alias","user":"`+strings.Repeat("x", 8*streamWindow)+`"}`))
	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if line, err := bufio.NewReader(res.Body).ReadString('\n'); res.ProtoMajor != 2 || line != "data: first\n" {
		t.Errorf("%s: %q, %v", res.Proto, line, err)
	}
	cancel()
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
}

func TestWebSocketIsTheOnlyUpgrade(t *testing.T) {
	r := newKeyedRig(t, func(c *Config) { c.ResponseTimeout = time.Second })
	upgrade := func(protocol string) (net.Conn, int) {
		conn := r.dial(routingtest.Upgrade(protocol))
		return conn, r.readResponse(conn).StatusCode
	}
	if _, status := upgrade("h2c"); status != http.StatusOK {
		t.Errorf("h2c: status %d", status)
	}
	conn, status := upgrade("websocket")
	time.Sleep(1500 * time.Millisecond) // beyond the response timeout
	fmt.Fprintln(conn, "frame")
	if line, err := bufio.NewReader(conn).ReadString('\n'); status != http.StatusSwitchingProtocols || line != "frame\n" {
		t.Fatalf("status %d, then %q, %v", status, line, err)
	}
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 1\n")
	conn.Close()
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
}

// FastAPI redirects a path with a trailing slash, to the Host that it has received.
func TestRedirectDoesNotNameTheEngine(t *testing.T) {
	r := newRig(t)
	for _, e := range []*routingtest.Fake{r.a, r.b} {
		e.Handle("/v1/models/m/", func(w http.ResponseWriter, req *http.Request) {
			http.Redirect(w, req, "http://"+req.Host+"/v1/models/m?a=1", http.StatusTemporaryRedirect)
		})
	}
	if res, _ := r.request("GET /v1/models/m/?a=1", ""); res.Header.Get("Location") != "/v1/models/m?a=1" {
		t.Error(res.Status, res.Header)
	}
}
