package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

func TestMissesFromTheFirstQuery(t *testing.T) {
	url := serve(t)
	ok(t, "register", "1", "ipc:///nowhere", "-m", "m", "-b", "4", "--server", url)
	for _, args := range [][]string{{"misses"}, {"misses", "-m", "m"}} {
		if out := ok(t, append(args, "--server", url)...); out != noMissesYet {
			t.Errorf("%q before any query: %s", args, out)
		}
	}
	if code, _, errs := kvcluster(t, "misses", "-m", "typo", "--server", url); code != exitNotFound || !strings.Contains(errs, "kvcluster workers") {
		t.Errorf("an unknown model: exit code %d, %s", code, errs)
	}
	cl, err := client.NewWithOptions(url, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	if _, err := cl.Query(t.Context(), client.Query{Model: "m", Tokens: []uint32{1, 2, 3, 4}}); err != nil {
		t.Fatal(err)
	}
	awaitTrue(t, func() string {
		if out := ok(t, "misses", "-m", "m", "--server", url); !strings.HasPrefix(out, "m\n  hit rate  0%\n") {
			return out
		}
		return ""
	})
	if got := parsed[api.Misses](t, ok(t, "misses", "--json", "--server", url)); len(got.Models) != 1 || got.Models[0].PromptTokens != 4 {
		t.Errorf("--json: %+v", got)
	}
}

// A node of release 1.2 says why while its cluster is held at protocol 14.
func TestMissesSaysWhyAClusterCannotMeasure(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := `{"models":[],"unavailable":"n2 is old"}`
		if r.URL.Path == "/workers" {
			body = `[{"instance_id":1,"model_name":"m"}]`
		}
		_, _ = io.WriteString(w, body)
	}))
	defer node.Close()
	const want = "cannot measure misses: n2 is old"
	for _, args := range [][]string{{"misses"}, {"misses", "-m", "m"}} {
		if code, _, errs := kvcluster(t, append(args, "--server", node.URL)...); code != exitFailed || !strings.Contains(errs, want) {
			t.Errorf("%q: exit code %d, %q; want %q", args, code, errs, want)
		}
	}
}
