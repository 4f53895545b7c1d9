//go:build ondemand

package envoy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const tokenPrompt = `{"model":"m","prompt":[1,2,3,4,5]}`

// frontEnd is a proxy, or a picker behind Envoy, for three fake engines with an API key. The last
// engine has the adapter sql, and the index credits it.
type frontEnd struct {
	*testing.T
	process         *rig.Process
	url, monitoring string
	engines         []*routingtest.Fake
}

func startFrontEnd(t *testing.T, command string, edit func(*Config)) *frontEnd {
	f, index, dir := &frontEnd{T: t}, routingtest.NewFake(t), t.TempDir()
	var workers []api.Worker
	for i, adapters := range []string{"", "", `,{"id":"sql","parent":"m"}`} {
		e := routingtest.NewFake(t)
		e.Handle("*", routingtest.KeyedEngine(`{"id":"m"}`+adapters))
		f.engines, workers = append(f.engines, e), append(workers, routingtest.Worker(fmt.Sprint("e", i), "default", e.URL))
	}
	index.List(workers...)
	index.Reply("/query", `{"instances":{"e2":{"gpu":4,"cpu":4,"disk":4,"dp":{"0":4}}}}`)
	at, err := rig.FreeAddresses(3)
	must(t, err)
	must(t, os.WriteFile(dir+"/key", []byte(strings.TrimPrefix(routingtest.Key, "Bearer ")), 0o600))
	args := []string{
		command, "--server", index.URL, "--listen", at[0], "--metrics-listen", at[1], "--engine-key-file", dir + "/key",
		"--index-timeout", "30s", "--tokenize-timeout", "30s", "--probe-timeout", "30s", // the machine may be busy
	}
	if command == "picker" {
		args = append(args, "--health-listen", at[2], "--public-routing")
	}
	f.process, err = (&rig.Launcher{Command: []string{*ourBinary}, Dir: dir}).Run(command, args...)
	must(t, err)
	watch(t, f.process)
	f.url, f.monitoring = "http://"+at[0], "http://"+at[1]
	must(t, f.process.AwaitHTTP(t.Context(), f.monitoring+"/ready"))
	if command == "picker" {
		e, err := Start(t.Context(), Options{Binary: *envoyBinary, Config: "../../../deploy/envoy.yaml", Dir: dir, Pickers: []Picker{{at[0], at[2]}}, Edit: edit})
		must(t, err)
		watch(t, e.Process)
		f.url = e.URL
	}
	eventually(t, "the adapter to be listed", func() bool { _, text := f.request("GET /v1/models", ""); return strings.Contains(text, `"sql"`) })
	return f
}

// request sends a request line such as "GET /path" with the key, unless the header pairs replace it.
func (f *frontEnd) request(line, body string, pairs ...string) (*http.Response, string) {
	f.Helper()
	res, text, err := routingtest.Send(f.Context(), f.url, line, body, pairs...)
	must(f.T, err)
	return res, text
}

func (f *frontEnd) dial(text string) net.Conn {
	f.Helper()
	return routingtest.Dial(f.T, f.url, text)
}

func (f *frontEnd) checkNoEngineIsBlamed() {
	f.Helper()
	eventually(f.T, "no bookings", func() bool { return gauge(f.T, f.monitoring+"/metrics", "kvcluster_proxy_requests_in_flight") == 0 })
	_, page := get(f.T, f.monitoring+"/metrics")
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "kvcluster_proxy_rank_out{") || strings.HasPrefix(line, "kvcluster_proxy_ejections_total{") && !strings.HasSuffix(line, " 0\n") {
			f.Error(line)
		}
	}
}

func TestFrontEndsAreTransparent(t *testing.T) {
	for name, edit := range map[string]func(*Config){"proxy": nil, "picker": nil, "picker buffered": func(c *Config) {
		c.Filter["processing_mode"] = object{"request_body_mode": "BUFFERED", "response_body_mode": "BUFFERED"}
	}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFrontEnd(t, strings.Fields(name)[0], edit)
			f.checkClientRoutes()
			f.checkWebSocket()
			for range 12 {
				if res, text := f.request("GET /v1/models", "", "Origin", "https://app.example"); !strings.Contains(text, `"sql"`) || res.Header.Get("Access-Control-Allow-Origin") != "*" {
					t.Errorf("models: %d %v %s", res.StatusCode, res.Header, text)
				}
			}
			if res, text := f.request("POST /v1/completions", routingtest.Compress("zstd", tokenPrompt), "X-Body-Compressed", "zstd"); res.Header.Get("X-Kvcluster-Predicted-Tokens") != "4" {
				t.Errorf("zstd: %d %v %s", res.StatusCode, res.Header, text)
			}
			f.checkNoEngineIsBlamed()
		})
	}
}

func (f *frontEnd) checkClientRoutes() {
	for line, want := range map[string][2]int{ // with and without the key
		"POST /tokenize": {200, 401}, "POST /invocations": {200, 401}, "POST /v2/rerank": {200, 401}, "POST /generate": {200, 401}, "GET /v1/models/m": {200, 401},
		"GET /v1/models": {200, 401}, "OPTIONS /v1/completions": {200, 200}, "GET /flush_cache": {404, 404},
	} {
		body := tokenPrompt
		if strings.HasPrefix(line, "GET") {
			body = ""
		}
		with, _ := f.request(line, body)
		without, text := f.request(line, body, "Authorization", "")
		if [2]int{with.StatusCode, without.StatusCode} != want || strings.Contains(fmt.Sprint(without.Header), "Kvcluster") {
			f.Errorf("%s: %d with the key; without it %d %v %s", line, with.StatusCode, without.StatusCode, without.Header, text)
		}
	}
}

func TestCatchAllRoutePublishesNothingWithoutTheKey(t *testing.T) {
	t.Parallel()
	f := startFrontEnd(t, "picker", func(c *Config) {
		routes := routesOf(c)
		routes[0] = object{"match": object{"path": "/healthz"}, "direct_response": object{"status": 200, "body": object{"inline_string": "gateway"}}}
		routes[1].(object)["match"] = object{"prefix": "/"}
	})
	for _, line := range []string{"POST /metrics/v1/completions", "POST /sleep", "GET /metrics"} {
		with, _ := f.request(line, "")
		without, text := f.request(line, "", "Authorization", "")
		if with.StatusCode != http.StatusOK || without.StatusCode != http.StatusUnauthorized || strings.Contains(fmt.Sprint(with.Header), "Kvcluster") {
			t.Errorf("%s: %d %v with the key; without it %d %s", line, with.StatusCode, with.Header, without.StatusCode, text)
		}
	}
	if res, text := f.request("GET /healthz", "", "Authorization", ""); text != "gateway" {
		t.Errorf("the gateway's own route: %d %s", res.StatusCode, text)
	}
	f.checkNoEngineIsBlamed()
}

func (f *frontEnd) checkWebSocket() {
	conn := f.dial(routingtest.Upgrade("websocket"))
	defer conn.Close()
	from := bufio.NewReader(conn)
	res, err := http.ReadResponse(from, nil)
	must(f.T, err)
	_, err = io.WriteString(conn, "frame\n")
	must(f.T, err)
	if line, err := from.ReadString('\n'); res.StatusCode != http.StatusSwitchingProtocols || line != "frame\n" {
		f.Errorf("WebSocket: status %d, then %q, %v", res.StatusCode, line, err)
	}
}

func routesOf(c *Config) []any {
	return c.Manager["route_config"].(object)["virtual_hosts"].([]any)[0].(object)["routes"].([]any)
}

func TestResponseOfAnEarlierFilterPasses(t *testing.T) {
	t.Parallel()
	f := startFrontEnd(t, "picker", func(c *Config) {
		deny := object{"name": "deny", "typed_config": object{
			"@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
			"rules": object{"action": "DENY", "policies": object{"marked": object{
				"permissions": []object{{"header": object{"name": "x-deny", "present_match": true}}}, "principals": []object{{"any": true}},
			}}},
		}}
		c.Manager["http_filters"] = append([]any{deny}, c.Manager["http_filters"].([]any)...)
	})
	if res, text := f.request("POST /v1/completions", tokenPrompt, "X-Deny", "1"); res.StatusCode != http.StatusForbidden || text != "RBAC: access denied" {
		t.Errorf("%d %q", res.StatusCode, text)
	}
}

func TestGatewaysOwnErrorsBlameNoEngine(t *testing.T) {
	for name, c := range map[string]struct {
		edit   func(*Config)
		status int
	}{
		"timeout": {func(c *Config) { routesOf(c)[2].(object)["route"] = object{"cluster": "engines", "timeout": "0.05s"} }, http.StatusGatewayTimeout},
		"circuit breaker": {func(c *Config) {
			c.Engines["circuit_breakers"] = object{"thresholds": []object{{"max_requests": 1}}}
		}, http.StatusServiceUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFrontEnd(t, "picker", c.edit)
			for _, e := range f.engines {
				serve := routingtest.KeyedEngine(`{"id":"m"}`)
				e.Handle("*", func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/generate" {
						routingtest.Stall(w, r)
					} else {
						serve(w, r)
					}
				})
			}
			const prompt = `{"model":"m","input_ids":[1,2,3,4,5]}`
			first := f.dial(routingtest.PostHead("/generate", len(prompt)) + prompt)
			eventually(t, "the first request to occupy an engine", func() bool {
				return c.status == http.StatusGatewayTimeout || f.engines[0].Count("/generate")+f.engines[1].Count("/generate")+f.engines[2].Count("/generate") > 0
			})
			for range 12 {
				if res, text := f.request("POST /generate", prompt); res.StatusCode != c.status {
					t.Fatalf("%d %s", res.StatusCode, text)
				}
			}
			first.Close()
			f.checkNoEngineIsBlamed()
		})
	}
}

func TestEngineThatTheGatewayCannotReachLeavesService(t *testing.T) {
	t.Parallel()
	f := startFrontEnd(t, "picker", nil)
	f.engines[2].Close()
	if res, text := f.request("POST /v1/completions", `{"model":"sql","prompt":[1,2]}`); res.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("%d %s", res.StatusCode, text)
	} else if outcome := "reset reason: remote connection failure"; !strings.Contains(text, outcome) {
		t.Errorf("the picker expects %q in %q", outcome, text)
	}
	for range 6 {
		if res, text := f.request("POST /v1/completions", tokenPrompt); res.StatusCode != http.StatusOK {
			t.Errorf("%d %s", res.StatusCode, text)
		}
	}
}

func TestFrontEndsKeepClientsApart(t *testing.T) {
	for name, edit := range map[string]func(*Config){"proxy": nil, "picker": nil, "picker buffered": func(c *Config) { buffered(nil, c) }} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			command, _, _ := strings.Cut(name, " ")
			f := startFrontEnd(t, command, edit)
			for _, c := range routingtest.ScreenedRequests() {
				if res, text := f.request(c.Line, c.Body, c.Headers...); res.StatusCode != c.Status {
					t.Errorf("%s: %d %s", c.Name, res.StatusCode, text)
				}
			}
			body := routingtest.Compress("gzip", `{"model":"sql","prompt":[1,2,3,4,5],"extra_key":"a"}`)
			res, text := f.request("POST /v1/completions", body, "Content-Encoding", "gzip", "X-Override-Bootstrap-Host", "192.0.2.1")
			got, header := f.engines[2].Last("/v1/completions")
			leftOver := header.Get("Content-Encoding") + header.Get("X-Override-Bootstrap-Host")
			if res.StatusCode != http.StatusOK || !strings.HasSuffix(got, `-","extra_key":"a"}`) || leftOver != "" {
				t.Errorf("%d %s; the engine received %q with %v", res.StatusCode, text, got, header)
			}
		})
	}
}
