package proxy

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// addedRank is the member by which /generate selects one of the ranks of engine b.
var addedRank = regexp.MustCompile(`,"routed_dp_rank":\d`)

func TestClientsCannotNameAPeer(t *testing.T) {
	for _, trusted := range []bool{false, true} {
		r := newKeyedRig(t, func(c *Config) { c.AllowSidecarHeaders = trusted })
		for _, c := range routingtest.ScreenedRequests() {
			if trusted && c.Status == http.StatusForbidden {
				c.Status = http.StatusOK
			}
			res, text := r.request(c.Line, c.Body, c.Headers...)
			_, path, _ := strings.Cut(c.Line, " ")
			atA, _ := r.a.Last(path)
			atB, _ := r.b.Last(path)
			atB = addedRank.ReplaceAllString(atB, "")
			if forwarded := atA == c.Body || atB == c.Body; res.StatusCode != c.Status || forwarded != (c.Status == http.StatusOK) {
				t.Errorf("%s, trusted %v: forwarded %v, %d %s", c.Name, trusted, forwarded, res.StatusCode, text)
			}
		}
		r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
	}
}

func newTenantRig(t *testing.T, owner, version string) *rig {
	r := &rig{T: t, index: routingtest.NewFake(t), a: routingtest.NewEngine(t)}
	routingtest.ServeTenants(t, r.index, r.a, owner, version)
	r.start()
	r.await("/v1/models", owner)
	return r
}

func (r *rig) predicted(body string, pairs ...string) string {
	res, _ := r.request("POST "+chatPath, body, pairs...)
	return fmt.Sprint(res.StatusCode, " ", res.Header.Get("X-Kvcluster-Predicted-Tokens"))
}

func TestExtraKeyKeepsAPromptPrivate(t *testing.T) {
	r := newTenantRig(t, "sglang", "1.0.1")
	chat := func(members string) string { return `{"model":"m","messages":[]` + members + `}` }
	routingtest.Await(t, "200 4", func() string { return r.predicted(chat(`,"cache_salt":"ready"`)) })
	for _, step := range []struct{ members, want string }{
		{`,"extra_key":"a"`, "200 0"},
		{`,"extra_key":"a"`, "200 4"},
		{`,"extra_key":"b"`, "200 0"},
		{`,"extra_key":"a","cache_salt":"s"`, "200 0"},
		{`,"cache_salt":"s"`, "200 0"},
		{`,"extra\u005fkey":"c"`, "200 0"},
		{`,"extra_key":"d","temperature":NaN`, "400 "},
		{``, "200 0"},
	} {
		if got := r.predicted(chat(step.members)); got != step.want {
			t.Errorf("%s: got %q, want %q", step.members, got, step.want)
		}
	}
	for _, want := range []string{"200 0", "200 4"} {
		if got := r.predicted(routingtest.Compress("gzip", chat(`,"extra_key":"e"`)), "Content-Encoding", "gzip"); got != want {
			t.Errorf("compressed: got %q, want %q", got, want)
		}
	}
	r.await("/metrics", "kvcluster_proxy_body_bytes 0\n")
}

func TestEnginesThatPublishNoSaltsGiveNoPrediction(t *testing.T) {
	for _, r := range []*rig{newTenantRig(t, "sglang", "0.5.17"), newTenantRig(t, "sglang", ""), newTenantRig(t, "tensorrt_llm", "")} {
		routingtest.Await(t, "200 cache in 1 header", func() string { // once the version is read
			res, _ := r.request("POST "+chatPath, emptyChat)
			return fmt.Sprintf("%d %s in %d header", res.StatusCode, res.Header.Get("X-Kvcluster-Basis"), strings.Count(fmt.Sprint(res.Header), "X-Kvcluster"))
		})
	}
}

func TestOnlyAClientWithAKeyHasItsMediaFetched(t *testing.T) {
	r := newKeyedRig(t)
	calls := func() int {
		return r.a.Count("/tokenize") + r.b.Count("/tokenize") + r.a.Count(chatPath+"/render") + r.b.Count(chatPath+"/render")
	}
	chat := func(part string) string { return `{"model":"m","messages":[{"role":"user","content":[` + part + `]}]}` }
	const image = `{"type":"image_url","image_url":{"url":"http://192.0.2.1/a"}}`
	for _, part := range []string{image, `{"video_\u0075rl":"http://192.0.2.1/a"}`} {
		if res, _ := r.request("POST "+chatPath, chat(part), "Authorization", ""); res.StatusCode != http.StatusUnauthorized || calls() != 0 {
			t.Errorf("%s: status %d after %d calls to tokenizers", part, res.StatusCode, calls())
		}
	}
	if res, _ := r.request("POST "+chatPath, chat(image)); res.StatusCode != http.StatusOK || calls() != 1 {
		t.Errorf("with the key: status %d after %d calls to tokenizers", res.StatusCode, calls())
	}
}
