package client

import (
	"fmt"
	"net/http"
	"testing"
	"time"
)

func TestLeavesAnIsolatedNode(t *testing.T) {
	serve := func(mark string, ready int) string {
		return node(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.RequestURI() == "/ready?check=quorum" {
				w.WriteHeader(ready)
				return
			}
			w.Header().Set(mark, "true")
			fmt.Fprint(w, `{"instances":{}}`)
		})
	}
	isolated, alsoIsolated := serve("X-Kvcluster-Stale", 503), serve("X-Kvcluster-Stale", 503)
	partial, healthy := serve("X-Kvcluster-Partial", 200), serve("X-Other", 200)
	for name, c := range map[string]struct {
		nodes []string
		want  string
	}{
		"another is healthy":      {[]string{isolated, alsoIsolated, healthy}, healthy},
		"none has a quorum":       {[]string{isolated, alsoIsolated}, isolated},
		"partial with its quorum": {[]string{partial, healthy}, partial},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client := dial(t, c.nodes...)
			for deadline := time.Now().Add(time.Minute); ; {
				if _, err := client.Query(t.Context(), Query{Model: "m"}); err != nil {
					t.Fatal(err)
				}
				for client.checking.Load() {
					time.Sleep(10 * time.Millisecond)
				}
				if client.Base() == c.want {
					return
				}
				if time.Now().After(deadline) { // a probe may time out on a loaded machine
					t.Fatalf("uses %s, want %s", client.Base(), c.want)
				}
			}
		})
	}
}
