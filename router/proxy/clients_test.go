package proxy

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func TestRenderRoutesArePreferred(t *testing.T) {
	for _, path := range []string{chatPath, completionsPath, request.ResponsesPath, request.MessagesPath} {
		r := newRig(t)
		for _, e := range []*routingtest.Fake{r.a, r.b} {
			e.Reply(path+"/render", `{"request_id":"x","token_ids":[1,2,3,4,5]}`)
			e.Reply(path, "{}")
		}
		r.post(path, `{"model":"sql","prompt":"text"}`, "200 b/1 cache")
		if body, _ := r.b.Last(path + "/render"); body != `{"model":"m","prompt":"text"}` || r.b.Count("/tokenize") != 0 {
			t.Errorf("%s: rendered %s, with %d calls of /tokenize", path, body, r.b.Count("/tokenize"))
		}
	}
}

// vLLM 0.35 responds with 403 unless it has --enable-scale-out.
func TestDisabledRenderRoutesFallBackToTokenize(t *testing.T) {
	for _, status := range []int{403, 404, 405, 501} {
		r := newRig(t)
		r.a.Fail(chatPath+"/render", status)
		r.b.Fail(chatPath+"/render", status)
		r.chat(hello, "200 b/1 cache")
	}
}

func TestWithoutRenderRoutesMessagesGoByLoad(t *testing.T) {
	r := newRig(t)
	for _, e := range []*routingtest.Fake{r.a, r.b} {
		e.Reply(request.MessagesPath, `{"usage":{"cache_read_input_tokens":3}}`)
	}
	for _, want := range []string{"a/0", "b/0", "b/1", "a/0"} {
		r.post(request.MessagesPath, hello, "200 "+want+" no_prompt")
	}
	if n := r.a.Count(request.MessagesPath+"/render") + r.b.Count(request.MessagesPath+"/render"); n == 0 || n > 2 {
		t.Errorf("%d calls of a missing route on two engines", n)
	}
	r.await("/metrics", "kvcluster_proxy_actual_cached_tokens_total 12\n")
}

func TestStoredResponsesReturnToTheirEngine(t *testing.T) {
	r, engines, workers := newFleetRig(t)
	for i, e := range engines {
		e.Reply(request.ResponsesPath, fmt.Sprintf("event: response.created\ndata: {\"response\":{\"id\":\"resp_%d\",\"output\":[{\"id\":\"msg_1\"}]}}", i))
	}
	r.post(request.ResponsesPath, `{"model":"m","input":"a"}`, "200 e0/0 no_prompt")
	workers[0].Draining = true
	r.index.List(workers...)
	r.await("/metrics", out("e0", "draining"))
	engines[0].Reply("/v1/responses/resp_0/cancel", "{}")
	r.post(request.ResponsesPath, `{"model":"m","previous_response_id":"resp_0"}`, "200 e0/0 stored_response")
	r.post("/v1/responses/resp_0/cancel", "", "200 e0/0 stored_response")
	if n := engines[1].Count("/v1/responses/resp_0"); n != 0 {
		t.Errorf("%d lookups of a known response", n)
	}

	engines[2].Reply("/v1/responses/resp_elsewhere", "{}") // made through another replica
	r.post(request.ResponsesPath, `{"model":"m","previous_response_id":"resp_elsewhere"}`, "200 e2/0 stored_response")
	if res, _ := r.do("GET", "/v1/responses/resp_elsewhere", ""); res.Header.Get("X-Kvcluster-Worker") != "e2" {
		t.Errorf("GET: %d %v", res.StatusCode, res.Header)
	}
	r.post(request.ResponsesPath, `{"model":"m","previous_response_id":"resp_lost"}`, "200 e1/0 no_prompt")
}

func TestUnusedToolsFollowTheEnginesSetting(t *testing.T) {
	for withTools, want := range map[int]bool{9: false, 30: true} {
		r := newRig(t)
		r.b.Handle("/v1/messages/count_tokens", func(w http.ResponseWriter, req *http.Request) {
			tokens := 9
			if body, _ := r.b.Last(req.URL.Path); strings.Contains(body, "tools") {
				tokens = withTools
			}
			fmt.Fprintf(w, `{"input_tokens":%d}`, tokens)
		})
		for range 2 {
			r.do("POST", chatPath, `{"model":"alias","messages":[],"tools":[1],"tool_choice":"none"}`)
		}
		counts := map[bool]int{false: 2, true: 4}[want] // if the tools remain, two more compare the choice with "auto"
		if body, _ := r.b.Last("/tokenize"); strings.Contains(body, `"tools"`) != want || r.b.Count("/v1/messages/count_tokens") != counts {
			t.Errorf("%d tokens with tools: tokenized %s after %d counts", withTools, body, r.b.Count("/v1/messages/count_tokens"))
		}
	}
}

// The rig's tokenization timeout is a minute, so waiting for the slow engine would show as
// tokenizer_failed.
func TestSlowTokenizerIsHedgedAndThenAvoided(t *testing.T) {
	r := newRig(t)
	r.a.Handle("/tokenize", routingtest.Stall)
	for range 3 {
		r.chat(hello, "200 b/1 cache")
	}
	if n := r.a.Count("/tokenize"); n > 1 {
		t.Errorf("the slow tokenizer received %d requests", n)
	}
}

func TestDedicatedTokenizer(t *testing.T) {
	tokenizer := routingtest.NewEngine(t)
	u, _ := url.Parse(tokenizer.URL)
	r := newRig(t, func(c *Config) { c.Tokenizers = []*url.URL{u} })
	r.chat(hello, "200 b/1 cache")
	if tokenizer.Count("/tokenize") != 1 {
		t.Error("the dedicated tokenizer was not asked")
	}
	tokenizer.Close()
	r.chat(hello, "200 b/1 cache")
}

func TestModelDetailsArePassedOn(t *testing.T) {
	const want = `{"data":[{"id":"alias"},{"id":"m","max_model_len":4096},{"id":"sql","parent":"m","root":"/sql"}],"object":"list"}` + "\n"
	r := newRig(t)
	r.await("/v1/models", want)
}

func TestRejectedRequestsLearnNothing(t *testing.T) {
	r := newRig(t)
	for _, e := range []*routingtest.Fake{r.a, r.b} {
		for _, path := range []string{"/v1/models", chatPath, chatPath + "/render"} { // as vLLM, which leaves /tokenize open
			e.Fail(path, http.StatusUnauthorized)
		}
	}
	drained := worker("b", "default", r.b.URL)
	drained.Draining = true
	r.index.List(worker("a", "default", r.a.URL), drained)
	r.await("/metrics", out("b", "draining"))
	for _, request := range [][3]string{{"POST", chatPath, hello}, {"POST", chatPath, `{"model":"sql"}`}, {"POST", chatPath, `{"model":"guess"}`}, {"GET", "/v1/models", ""}} {
		res, text := r.do(request[0], request[1], request[2])
		if res.StatusCode != http.StatusUnauthorized || text != "failed\n" || strings.Contains(fmt.Sprint(res.Header), "Kvcluster") {
			t.Errorf("%v: %d %v %s", request, res.StatusCode, res.Header, text)
		}
	}
	hidden := newRig(t, func(c *Config) { c.HideMetrics = true })
	if res, _ := hidden.do("GET", "/metrics", ""); res.StatusCode != http.StatusNotFound {
		t.Errorf("hidden metrics: status %d", res.StatusCode)
	}
}

func TestBodiesAreReleasedWhileStreamsStayOpen(t *testing.T) {
	r := newRig(t)
	r.index.List(worker("b", "default", r.b.URL))
	r.await("/metrics", "kvcluster_proxy_ranks 1\n")
	r.b.Handle(chatPath, openStream)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	body := `{"model":"m","input_ids":[1,2],"image":"` + strings.Repeat("x", 2<<20) + `"}`
	r.open(ctx, "POST", chatPath, body)
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 1\n")
	r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
	if got, _ := r.b.Last(chatPath); got != body {
		t.Errorf("the engine received %d of %d bytes", len(got), len(body))
	}
}

func TestOversizedBodyIsRefusedBeforeItIsSent(t *testing.T) {
	r := newRig(t)
	req, _ := http.NewRequestWithContext(t.Context(), "POST", r.url+chatPath, strings.NewReader(strings.Repeat(" ", budget.MaxBody+1)))
	req.Header.Set("Expect", "100-continue")
	res, err := (&http.Transport{ExpectContinueTimeout: routingtest.Timeout, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil || res.StatusCode != http.StatusRequestEntityTooLarge {
		t.Fatal(res, err)
	}
	res.Body.Close()
}
