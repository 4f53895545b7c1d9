package picker

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const tokenPrompt = `{"model":"m","prompt":[1,2,3,4,5]}`

func TestReportedSuccessShowsNothingWithoutTheEnginesKey(t *testing.T) {
	const line = "POST " + request.CompletionsPath
	r := newKeyedRig(t)
	if got := r.answered(line, tokenPrompt, "authorization", "Bearer guess"); got != "response_headers" {
		t.Errorf("with a wrong key: %s", got)
	}
	if got := r.answered(line, tokenPrompt, "authorization", routingtest.Key); got != "response_headers b cache" {
		t.Errorf("with the key: %s", got)
	}
	trusting := newKeyedRig(t, func(c *Config) { c.GatewayAuth = true })
	if got := trusting.answered(line, tokenPrompt); got != "response_headers b cache" {
		t.Errorf("with GatewayAuth: %s", got)
	}
}

func TestReportsWithoutTheEnginesKeyChangeNoHealthOrHitRate(t *testing.T) {
	const reset = "upstream connect error or disconnect/reset before headers. reset reason: "
	r := newKeyedRig(t)
	for _, report := range [][]*message{
		{responseHeaders("200"), responseBody(`{"usage":{"prompt_tokens":5,"prompt_tokens_details":{"cached_tokens":4}}}`, true)},
		{responseHeaders("429"), responseBody("{}", true)},
		{responseHeaders("500"), responseBody("{}", true)},
		{responseBody(`{"error":{"code":503}}`, true)},
		{localReply("503"), responseBody(reset+"remote reset", true)},
		{localReply("503"), responseBody(reset+"remote connection failure", true)},
	} {
		for i := range 4 { // different requests that fail count more than a repeated one
			body := fmt.Sprintf(`{"model":"m","prompt":[%d,2,3,4,5]}`, i)
			g := r.open().send(withSubset(requestLine("POST "+request.CompletionsPath, false), r.a.Address()), requestBody(body, true))
			g.expect("request_headers "+r.a.Address()+noRank, fmt.Sprintf("request_body %d true", len(body))).send(report...)
			for range report {
				g.next()
			}
			g.cancel()
			metrics := r.metrics()
			if strings.Contains(metrics, "rank_out{") || !strings.Contains(metrics, "kvcluster_proxy_prompt_tokens_total 0\n") {
				t.Fatalf("after %v:\n%s", report, metrics)
			}
		}
	}
}

// Behind a gateway, each user may have a token of their own, and a busy engine may be slow to list its models.
func TestResponseWaitsForNoKeyCheckThatTheModelListHasAnswered(t *testing.T) {
	const line = "POST " + request.CompletionsPath
	for _, keyed := range []bool{false, true} {
		r := newRig(t, func(c *Config) {
			if keyed {
				c.EngineKey = func() string { return strings.TrimPrefix(routingtest.Key, "Bearer ") }
			}
		})
		authorization := map[bool]string{false: "Bearer of a user", true: routingtest.Key}[keyed]
		g := r.open().send(requestLine(line, false, "authorization", authorization), requestBody(tokenPrompt, true))
		g.next()
		g.next()
		r.b.Fail("/v1/models", http.StatusServiceUnavailable)
		if got := g.send(responseHeaders("200")).next(); got != "response_headers b cache" {
			t.Errorf("with %q: %s", authorization, got)
		}
		g.cancel()
	}
}
