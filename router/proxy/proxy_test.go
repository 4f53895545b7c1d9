package proxy

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

const hello = `{"model":"m", "messages":[], "tools":[1], "temperature":0.50, "cache_salt":"s"}`

func TestRoutesToTheCachedRank(t *testing.T) {
	r := newRig(t)
	r.chat(hello, "200 b/1 cache")
	if body, h := r.b.Last(chatPath); body != hello || h.Get(upstream.RankHeader) != "1" || h.Get("Authorization") != "Bearer key" {
		t.Errorf("the engine received %s with %v", body, h)
	}
	tokenizer := r.a
	if r.a.Count("/tokenize") == 0 {
		tokenizer = r.b
	}
	if body, h := tokenizer.Last("/tokenize"); body != `{"model":"m","messages":[],"tools":[1]}` || h.Get("Authorization") != "Bearer key" {
		t.Errorf("the tokenizer received %s with %v", body, h)
	}
	if body, _ := r.index.Last("/query"); body != `{"model_name":"m","routing_group":"default","token_ids":[1,2,3,4],"cache_salt":"s","prefixes":true}` {
		t.Errorf("the index received %s", body)
	}
	r.await("/metrics", "kvcluster_proxy_predicted_cached_tokens_total{reported=\"true\"} 4\n")
	r.await("/metrics", "kvcluster_proxy_actual_cached_tokens_total 2\n")
}

func TestModelNames(t *testing.T) {
	r := newRig(t)
	r.index.Reply("/query", `{"instances":{}}`)
	for _, c := range []struct{ fields, worker, lora string }{
		{`"model":"sql"`, "b", "sql"}, {`"model":"alias"`, "b", ""}, {`"model":"m","lora_path":"x"`, "a", ""},
	} {
		res, _ := r.do("POST", chatPath, "{"+c.fields+"}")
		body, _ := r.index.Last("/query")
		var query client.Query
		if err := json.Unmarshal([]byte(body), &query); err != nil || query.Model != "m" || query.Lora != c.lora || res.Header.Get("X-Kvcluster-Worker") != c.worker {
			t.Errorf("%s: query %s, response %v", c.fields, body, res.Header)
		}
	}
}

func TestRoutesByLoadWhenScoringFails(t *testing.T) {
	r := newRig(t)
	r.index.Close()
	for _, want := range []string{"a/0", "b/0", "b/1"} {
		r.chat(hello, "200 "+want+" index_failed")
	}
	if _, h := r.a.Last(chatPath); h.Get(upstream.RankHeader) != "" {
		t.Errorf("a single-rank engine received rank %q", h.Get(upstream.RankHeader))
	}
	r.a.Handle("/tokenize", http.NotFound)
	r.b.Reply("/tokenize", `{"tokens":[]}`)
	r.chat(hello, "200 a/0 tokenizer_failed")
	r.chat(hello, "200 b/0 tokenizer_failed")
}

func TestStalledIndexAndTokenizerTimeOut(t *testing.T) {
	r := newRig(t, func(c *Config) { c.IndexTimeout, c.TokenizeTimeout = 10*time.Millisecond, 10*time.Millisecond })
	r.index.Handle("/query", routingtest.Stall)
	r.a.Handle("/tokenize", routingtest.Stall)
	r.b.Handle("/tokenize", routingtest.Stall)
	r.chat(hello, "200 a/0 tokenizer_failed")
	if res, text := r.do("POST", chatPath, `{"model":"m","input_ids":[1,2]}`); res.Header.Get("X-Kvcluster-Basis") != "index_failed" {
		t.Errorf("%d %v %s", res.StatusCode, res.Header, text)
	}
}

func TestIncompleteScoresAreUsedAndNamed(t *testing.T) {
	r := newRig(t)
	for _, basis := range []string{"partial", "stale"} {
		r.index.Reply("/query", `{"instances":{"b":{"gpu":4,"cpu":4,"disk":4,"dp":{"1":4}}},"`+basis+`":true}`)
		r.chat(hello, "200 b/1 "+basis)
	}
}

func TestRetriesOnlyUndeliveredRequests(t *testing.T) {
	t.Run("connection refused", func(t *testing.T) {
		r := newRig(t)
		r.a.Reply(completionsPath, "{}")
		r.b.Close()
		const tokens = `{"model":"m","prompt":[1,2,3,4,5]}`
		if res, _ := r.do("POST", completionsPath, tokens); res.StatusCode != 200 {
			t.Errorf("status %d", res.StatusCode)
		}
		if body, _ := r.a.Last(completionsPath); body != tokens {
			t.Errorf("the retry sent %q", body)
		}
		r.await("/metrics", "kvcluster_proxy_retries_total 1\n")
		r.a.Close()
		r.chat(hello, "503 / ")
		r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
	})
	for want, h := range map[string]http.HandlerFunc{
		"502 / ": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"500 / ": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) },
	} {
		r := newRig(t)
		r.b.Handle(chatPath, h)
		r.chat(hello, want)
		if body, _ := r.a.Last(chatPath); body != "" {
			t.Errorf("%s: a delivered request was retried", want)
		}
	}
}

func TestStreamsAndPassesOnCancellation(t *testing.T) {
	r := newRig(t)
	canceled := make(chan struct{})
	r.b.Handle(chatPath, func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: first\n\n")
		w.(http.Flusher).Flush()
		<-req.Context().Done()
		close(canceled)
	})
	ctx, cancel := context.WithTimeout(t.Context(), routingtest.Timeout)
	defer cancel()
	res := r.open(ctx, "POST", chatPath, hello)
	defer res.Body.Close()
	if line, err := bufio.NewReader(res.Body).ReadString('\n'); line != "data: first\n" {
		t.Fatalf("%q, %v", line, err)
	}
	r.chat(hello, "200 a/0 cache") // the open stream outweighs four cached tokens
	cancel()
	<-canceled
	r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
}

func TestFollowsRegistrations(t *testing.T) {
	r := newRig(t)
	r.index.List(worker("unserved", "default", ""), worker("foreign", "other", r.a.URL))
	r.await("/ready", "kvcluster register")
	r.index.List(worker("c", "default", r.a.URL))
	r.await("/v1/models", `"m"`)
	r.chat(`{"messages":[]}`, "200 c/0 cache")
}

func TestBadRequests(t *testing.T) {
	r := newRig(t)
	for _, c := range []struct {
		path, body string
		status     int
		part       string
	}{
		{chatPath, `{"model":`, 200, "usage"}, // the engine validates it
		{chatPath, `[]`, 200, "usage"},
		{chatPath, `null`, 200, "usage"},                  // one base model needs no name
		{chatPath, `{"model":"other:sql"}`, 200, "usage"}, // vLLM may load an adapter on first use
		{chatPath, strings.Repeat("[", 1<<20), 200, "usage"},
		{"/v1/responses/..%2F..%2Fsleep%3F/cancel", "", 404, "not proxied"},
		{"/v1/load_lora_adapter", `{"model":"m"}`, 404, "not proxied"},
	} {
		if res, text := r.do("POST", c.path, c.body); res.StatusCode != c.status || !strings.Contains(text, c.part) {
			t.Errorf("%s %.30s: %d %s", c.path, c.body, res.StatusCode, text)
		}
	}
}
