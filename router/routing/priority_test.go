package routing_test

import (
	"net/http"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
	"github.com/kvcluster/kvcluster/router/routing/tenancy"
)

// startWithTenants starts a front end for one engine. The key "urgent" has the priority high.
func startWithTenants(t *testing.T, start startFunc, owner string) (frontEnd, *routingtest.Fake) {
	index := routingtest.NewFake(t)
	engine := routingtest.NewEngine(t)
	engine.Reply("/v1/models", `{"data":[{"id":"m","owned_by":"`+owner+`"}]}`)
	index.Reply("/query", `{"instances":{}}`)
	index.List(routingtest.Worker("a", "default", engine.URL))
	file := checked(tenancy.ParseFile([]byte("tenants: {chat: {keys: urgent, priority: high}}")))
	cfg := routingtest.Config(index)
	cfg.Tenants = func() *tenancy.File { return file }
	f := start(t, cfg)
	f.awaitModels(owner)
	return f, engine
}

func TestOnlyHighPriorityLeadsInTheEngine(t *testing.T) {
	const prompt = `{"model":"m","prompt":[1,2]`
	throughBothFrontEnds(t, func(t *testing.T, start startFunc) {
		for _, owner := range []string{"vllm", "sglang", "another"} {
			f, engine := startWithTenants(t, start, owner)
			send := func(body string, headers ...string) (string, http.Header) {
				if res, text, err := routingtest.Send(t.Context(), f.url, "POST "+request.CompletionsPath, body, headers...); err != nil || res.StatusCode != http.StatusOK {
					t.Fatalf("%s: %s, %v", body, text, err)
				}
				return engine.Last(request.CompletionsPath)
			}
			for members, staysInVLLM := range map[string]bool{
				`"priority":10`: true, `"priority":0`: true, `"priority":-1`: false, `"priority":"-1"`: false, `"priority":-1e0`: false,
				`"priority":false`: false, `"pri\u006frity":-1`: false, `"priority":-1,"priority":1`: false,
			} {
				body := prompt + "," + members + "}"
				want := prompt + "}"
				if staysInVLLM && owner == "vllm" {
					want = body
				}
				if got, _ := send(body); got != want {
					t.Errorf("%s received %s for %s", owner, got, members)
				}
				if got, h := send(routingtest.Compress("gzip", body), "Content-Encoding", "gzip"); got != want || h.Get("Content-Encoding") != "" {
					t.Errorf("%s received %q for %s, compressed", owner, got, members)
				}
				if got, _ := send(body, "X-Api-Key", "urgent"); got != body {
					t.Errorf("%s received %s for %s of high priority", owner, got, members)
				}
			}
			if got, _ := send(prompt + `,"parameters":{"priority":-1,"a":1}}`); got != prompt+`,"parameters":{"a":1}}` {
				t.Errorf("%s received %s", owner, got)
			}
			for _, c := range [][4]string{{"", "-1", "", ""}, {"", "1", "1", ""}, {"urgent", "-1", "-1", "-1"}} {
				_, h := send(prompt+"}", "X-Api-Key", c[0], "X-Vllm-Priority", c[1], "X-Override-Priority", c[1])
				if h.Get("X-Vllm-Priority") != c[2] || h.Get("X-Override-Priority") != c[3] {
					t.Errorf("%s received %v for %q", owner, h, c)
				}
			}
			// Python reads this body, but the router cannot change it.
			if res, text := f.post(request.CompletionsPath, prompt+`,"seed":NaN,"priority":-1}`); res.StatusCode != http.StatusBadRequest {
				t.Errorf("%s: %d %s", owner, res.StatusCode, text)
			}
		}
	})
}
