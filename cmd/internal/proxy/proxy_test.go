package proxy

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

const hello = `{"model":"m", "messages":[], "tools":[1], "temperature":0.50, "cache_salt":"s"}`

func TestRoutesToTheCachedRank(t *testing.T) {
	r := newRig(t)
	r.chat(hello, "200 b/1 cache")
	if body, h := r.b.last(chatPath); body != hello || h.Get(rankHeader) != "1" || h.Get("Authorization") != "Bearer key" {
		t.Errorf("the engine received %s with %v", body, h)
	}
	if body, h := r.b.last("/tokenize"); body != `{"messages":[],"model":"m","tools":[1]}` || h.Get("Authorization") != "Bearer key" {
		t.Errorf("the tokenizer received %s with %v", body, h)
	}
	if body, _ := r.index.last("/query"); body != `{"model_name":"m","routing_group":"default","token_ids":[1,2,3,4],"cache_salt":"s"}` {
		t.Errorf("the index received %s", body)
	}
	r.await("/metrics", "kvcluster_proxy_predicted_cached_tokens_total{reported=\"true\"} 4\n")
	r.await("/metrics", "kvcluster_proxy_actual_cached_tokens_total 2\n")
}

func TestModelNames(t *testing.T) {
	r := newRig(t)
	r.index.reply("/query", `{"instances":{}}`)
	for _, c := range []struct{ fields, worker, lora string }{
		{`"model":"sql"`, "b", "sql"}, {`"model":"m:sql"`, "b", "sql"}, {`"model":"alias"`, "b", ""}, {`"model":"m","lora_path":"x"`, "a", "x"},
	} {
		res, _ := r.do("POST", chatPath, "{"+c.fields+"}")
		body, _ := r.index.last("/query")
		var query fields
		if err := json.Unmarshal([]byte(body), &query); err != nil || query.text("model_name") != "m" || query.text("lora_name") != c.lora || res.Header.Get("X-Kvcluster-Worker") != c.worker {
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
	if _, h := r.a.last(chatPath); h.Get(rankHeader) != "" {
		t.Errorf("a single-rank engine received rank %q", h.Get(rankHeader))
	}
	r.a.handle("/tokenize", http.NotFound)
	r.b.reply("/tokenize", `{"tokens":[]}`)
	r.chat(hello, "200 a/0 tokenizer_failed")
	r.chat(hello, "200 b/0 tokenizer_failed")
}

func TestStalledIndexAndTokenizerTimeOut(t *testing.T) {
	stalled := newFake(t)
	for _, path := range []string{"/query", "/tokenize"} {
		stalled.handle(path, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	}
	cfg := Defaults(stalled.URL)
	cfg.IndexTimeout, cfg.TokenizeTimeout = 10*time.Millisecond, 10*time.Millisecond
	p, err := New(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	u, _ := url.Parse(stalled.URL)
	m := model{targets: []*target{{engine: &engine{url: u}}}}
	for prompt, want := range map[string]string{`"text"`: basisTokenizer, `[1,2]`: basisIndex} {
		if got := p.score(httptest.NewRequest("POST", completionsPath, nil), nil, fields{"prompt": []byte(prompt)}, m); got.basis != want {
			t.Errorf("prompt %s: basis %s, want %s", prompt, got.basis, want)
		}
	}
}

func TestIncompleteScoresAreUsedAndNamed(t *testing.T) {
	r := newRig(t)
	for _, basis := range []string{basisPartial, basisStale} {
		r.index.reply("/query", `{"instances":{"b":{"gpu":4,"cpu":4,"disk":4,"dp":{"1":4}}},"`+basis+`":true}`)
		r.chat(hello, "200 b/1 "+basis)
	}
}

func TestRetriesOnlyUndeliveredRequests(t *testing.T) {
	t.Run("connection refused", func(t *testing.T) {
		r := newRig(t)
		r.a.reply(completionsPath, "{}")
		r.b.Close()
		const tokens = `{"model":"m","prompt":[1,2,3,4,5]}`
		if res, _ := r.do("POST", completionsPath, tokens); res.StatusCode != 200 {
			t.Errorf("status %d", res.StatusCode)
		}
		if body, _ := r.a.last(completionsPath); body != tokens {
			t.Errorf("the retry sent %q", body)
		}
		r.await("/metrics", "kvcluster_proxy_retries_total 1\n")
		r.a.Close()
		r.chat(hello, "503 / ")
		r.await("/metrics", "kvcluster_proxy_requests_in_flight 0\n")
	})
	for want, h := range map[string]http.HandlerFunc{
		"502 / ":        func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		"500 b/1 cache": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) },
	} {
		r := newRig(t)
		r.b.handle(chatPath, h)
		r.chat(hello, want)
		if body, _ := r.a.last(chatPath); body != "" {
			t.Errorf("%s: a delivered request was retried", want)
		}
	}
}

func TestStreamsAndPassesOnCancellation(t *testing.T) {
	r, canceled := newRig(t), make(chan struct{})
	r.b.handle(chatPath, func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: first\n\n")
		w.(http.Flusher).Flush()
		<-req.Context().Done()
		close(canceled)
	})
	ctx, cancel := context.WithTimeout(t.Context(), patientTimeout)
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
	r.list(worker("unserved", "default", ""), worker("foreign", "other", r.a.URL))
	r.await("/ready", "kvcluster register")
	r.list(worker("c", "default", r.a.URL))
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
		{chatPath, `{"model":`, 400, "JSON object"},
		{chatPath, `[]`, 400, "JSON object"},
		{chatPath, `null`, 404, "available models: alias, m, sql"},
		{chatPath, `{"model":"other:sql"}`, 404, "model_not_found"},
		{chatPath, strings.Repeat(" ", maxBody+1), 413, "32 MiB"},
		{"/v1/load_lora_adapter", `{"model":"m"}`, 404, "not proxied"},
	} {
		if res, text := r.do("POST", c.path, c.body); res.StatusCode != c.status || !strings.Contains(text, c.part) {
			t.Errorf("%s %.30s: %d %s", c.path, c.body, res.StatusCode, text)
		}
	}
}

func TestCompletionPrompts(t *testing.T) {
	for prompt, want := range map[string]string{
		`[1,2]`: "[1 2]", `[[1,2]]`: "[1 2]", `"a"`: `"a"`, `["a"]`: `"a"`, `["a","b"]`: "[]", `[[1],[2]]`: "[]", `[-1]`: "[]", `[]`: "[]", ``: "[]",
	} {
		tokens, body, err := tokenizeRequest(completionsPath, fields{"prompt": []byte(prompt)})
		if got := cmp.Or(string(body["prompt"]), fmt.Sprint(tokens)); got != want || (err != nil) != (want == "[]") {
			t.Errorf("%s: %s, %v; want %s", prompt, got, err, want)
		}
	}
}

func TestOffloadedTokensCountLessAndOnlyForTheBestRank(t *testing.T) {
	req := request{scores: map[string]api.Score{"w": {GPU: 100, CPU: 200, Disk: 300, DP: map[string]uint64{"0": 100, "1": 50}}}}
	for rank, want := range map[string][2]int{"0": {300, 210}, "1": {50, 50}, "2": {0, 0}} {
		if tokens, credit := req.cached(&target{targetKey: targetKey{worker: "w"}, rankKey: rank}); [2]int{tokens, credit} != want {
			t.Errorf("rank %s: %d tokens, credit %d; want %v", rank, tokens, credit, want)
		}
	}
}

// Generated text and read boundaries never change the result.
func FuzzUsageScanner(f *testing.F) {
	f.Add(`"cached_tokens":7,`, uint16(1234))
	f.Fuzz(func(t *testing.T, text string, cached uint16) {
		quoted, _ := json.Marshal(text)
		body := fmt.Sprintf(`{"usage":{"cached_tokens":%d},"text":%s}`, cached, quoted)
		for _, in := range []io.Reader{strings.NewReader(body), iotest.OneByteReader(strings.NewReader(body))} {
			u := &usageScanner{ReadCloser: io.NopCloser(in)}
			if out, err := io.ReadAll(u); err != nil || string(out) != body || !u.found || u.cached != int(cached) {
				t.Fatalf("%s: found %v, cached %d, %v", body, u.found, u.cached, err)
			}
		}
	})
}
