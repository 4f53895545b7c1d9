package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const emptyChat = `{"model":"m","messages":[]}`

func quickProbes(cfg *Config) { cfg.ProbeInterval = 10 * time.Millisecond }

// newRoleRig returns a proxy for SGLang engines e0, e1, … with the given modes.
func newRoleRig(t *testing.T, modes []string, options ...func(*Config)) (*rig, []*routingtest.Fake) {
	r := &rig{T: t, index: routingtest.NewFake(t)}
	var engines []*routingtest.Fake
	var workers []api.Worker
	for i, mode := range modes {
		e := routingtest.NewEngine(t)
		e.Reply("/v1/models", `{"data":[{"id":"m","owned_by":"sglang"}]}`)
		e.Reply("/ready", "")
		setMode(e, mode)
		engines = append(engines, e)
		workers = append(workers, worker(fmt.Sprint("e", i), "default", e.URL))
	}
	r.index.Reply("/query", `{"instances":{}}`)
	r.index.List(workers...)
	r.start(append(options, quickProbes)...)
	return r, engines
}

func setMode(e *routingtest.Fake, mode string) {
	e.Reply("/server_info", fmt.Sprintf(`{"version":"0.5.18","disaggregation_mode":%q}`, mode))
	if e.Reply(chatPath, "{}"); mode != "null" {
		e.Fail(chatPath, http.StatusBadRequest)
	}
}

func (r *rig) awaitChat(part string) {
	r.Helper()
	routingtest.Await(r.T, part, func() string {
		res, text := r.do("POST", chatPath, emptyChat)
		return fmt.Sprint(res.StatusCode, " ", res.Header.Get("X-Kvcluster-Worker"), text)
	})
}

func TestEnginesWithARoleLeaveAndReturn(t *testing.T) {
	r, engines := newRoleRig(t, []string{"prefill", "decode", "null"})
	routingtest.Await(t, "worker=e0 rank=0 reason=prefill-only", r.log.String)
	routingtest.Await(t, "worker=e1 rank=0 reason=decode-only", r.log.String)
	for i := range 20 {
		r.chat(fmt.Sprintf(`{"model":"m","messages":[{"role":"user","content":"%d"}]}`, i), "200 e2/0 cache")
	}
	asked := engines[2].Count("/server_info")
	listed := engines[2].Count("/v1/models")
	routingtest.Await(t, "true", func() string { return fmt.Sprint(engines[2].Count("/v1/models") > listed+2) })
	if n := engines[2].Count("/server_info"); n > max(asked, 1) {
		t.Errorf("an engine that serves was asked for its role %d times", n)
	}

	setMode(engines[2], "decode") // a restart that no probe saw
	r.awaitChat("docs/llm-d.md")
	if res, text := r.do("GET", "/ready", ""); res.StatusCode != http.StatusServiceUnavailable || !strings.Contains(text, "disaggregated_fleet") {
		t.Errorf("/ready: %d %s", res.StatusCode, text)
	}
	setMode(engines[0], "null")
	r.awaitChat("200 e0")
}

func TestDecodeEnginesServeClientsThatMayPairThem(t *testing.T) {
	r, engines := newRoleRig(t, []string{"prefill", "decode"}, func(cfg *Config) { cfg.AllowSidecarHeaders = true })
	engines[1].Reply(chatPath, "{}")
	routingtest.Await(t, "reason=prefill-only", r.log.String)
	routingtest.Await(t, "true", func() string { return fmt.Sprint(engines[1].Count("/v1/models") > 2) })
	r.chat(emptyChat, "200 e1/0 cache")
}

func TestSidecarHeadersAreRemovedUnlessAllowed(t *testing.T) {
	for allowed, want := range map[bool]string{false: "", true: "192.0.2.1:80"} {
		r := newRig(t, func(cfg *Config) { cfg.AllowSidecarHeaders = allowed })
		req, _ := http.NewRequest("POST", r.url+chatPath, strings.NewReader(emptyChat)) // the URL is from a listener
		for _, name := range routingtest.SidecarHeaders {
			req.Header[strings.ToUpper(name)] = []string{"192.0.2.1:80"}
		}
		res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
		if err != nil || res.StatusCode != http.StatusOK {
			t.Fatal(res, err)
		}
		res.Body.Close()
		_, got := r.b.Last(chatPath)
		for _, name := range routingtest.SidecarHeaders {
			if got.Get(name) != want {
				t.Errorf("allowed %v: the engine got %s: %q", allowed, name, got.Get(name))
			}
		}
	}
}

// The sidecar answers /health itself, and passes on or fails all other requests.
func TestDeadEngineBehindASidecarLeavesAndReturns(t *testing.T) {
	for name, c := range map[string]struct {
		server string
		dead   http.HandlerFunc
	}{
		"stopped, and without a Server header": {"", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }},
		"failing":                              {"uvicorn", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) }},
	} {
		t.Run(name, func(t *testing.T) {
			r := &rig{T: t, index: routingtest.NewFake(t)}
			e := routingtest.NewEngine(t)
			alive := func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Server", c.server)
				fmt.Fprint(w, `{"data":[{"id":"m","owned_by":"vllm"}]}`)
			}
			e.Handle("/v1/models", alive)
			r.index.List(worker("e", "default", e.URL))
			r.start(quickProbes)
			r.await("/v1/models", "vllm")
			e.Handle("/v1/models", c.dead)
			routingtest.Await(t, "engine is out of service", r.log.String)
			e.Handle("/v1/models", alive)
			routingtest.Await(t, "engine is back in service", r.log.String)
		})
	}
}
