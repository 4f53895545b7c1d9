package discovery

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"k8s.io/client-go/rest"
)

func TestScaledAway(t *testing.T) {
	for _, c := range []struct {
		status      int
		spec        string
		away, fails bool
	}{
		{200, `{"replicas":3}`, true, false},
		{200, `{"replicas":4}`, false, false},
		{200, `{}`, false, false},
		{404, `{}`, false, false},
		{403, `{}`, false, true},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/apis/apps/v1/namespaces/ns/statefulsets/kv-1/scale" {
				t.Errorf("request for %s", r.URL)
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(c.status)
			fmt.Fprintf(w, `{"apiVersion":"autoscaling/v1","kind":"Scale","spec":%s}`, c.spec)
		}))
		defer server.Close()
		pod, err := NewSetPod(&rest.Config{Host: server.URL}, "ns", "kv-1", "kv-1-3")
		if err != nil {
			t.Fatal(err)
		}
		if away, err := pod.ScaledAway(t.Context()); away != c.away || (err != nil) != c.fails {
			t.Errorf("HTTP %d with %s: %t, %v", c.status, c.spec, away, err)
		}
	}
	for _, name := range []string{"3", "kv", "kv-", "kv--1", "kv-a-1"} {
		if _, err := NewSetPod(&rest.Config{}, "ns", "kv", name); err == nil {
			t.Errorf("%q is taken for a pod of kv", name)
		}
	}
}
