package proxy

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func TestReplicaAvoidsAPeersPrefill(t *testing.T) {
	first := newRig(t)
	prefilled := make(chan struct{})
	private := httptest.NewServer(first.proxy.Monitoring())
	t.Cleanup(private.Close)
	addresses, err := peers.ParseAddresses(private.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	second := &rig{T: t, index: first.index}
	second.start(func(c *Config) { c.Peers = addresses })
	second.await("/v1/models", `"sql"`)
	// The cached tokens outweigh a peer's generation, but not its prefill.
	first.index.Reply("/query", `{"instances":{"a":{"gpu":4000,"cpu":4000,"disk":4000,"dp":{"0":4000}}}}`)
	tokenize := func(tokens int) {
		for _, e := range []*routingtest.Fake{first.a, first.b} {
			e.Reply("/tokenize", `{"tokens":[1`+strings.Repeat(",1", tokens)+"]}")
		}
	}
	first.a.Handle(completionsPath, func(w http.ResponseWriter, req *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.(http.Flusher).Flush()
		select {
		case <-prefilled:
			fmt.Fprint(w, "data: first\n\n")
			w.(http.Flusher).Flush()
		case <-req.Context().Done():
		}
		<-req.Context().Done()
	})
	// A failed request leaves no credit, which would attract the next one.
	for _, e := range []*routingtest.Fake{first.a, first.b} {
		e.Fail(chatPath, http.StatusBadRequest)
	}
	awaitChoice := func(want string) {
		t.Helper()
		routingtest.Await(t, want, func() string {
			before := first.a.Count(chatPath)
			// The salt keeps the prompt from becoming a popular prefix.
			if second.do("POST", chatPath, fmt.Sprintf(`{"model":"m","messages":[],"cache_salt":%q}`, rand.Text())); first.a.Count(chatPath) > before {
				return "a"
			}
			return "b"
		})
	}
	tokenize(20000)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	defer first.open(ctx, "POST", completionsPath, `{"model":"m","prompt":"p","stream":true}`).Body.Close()
	tokenize(4000)
	awaitChoice("b")
	close(prefilled)
	awaitChoice("a")

	first.index.Reply("/query", `{"instances":{"a":{"gpu":64,"cpu":64,"disk":64,"dp":{"0":64}}}}`)
	awaitChoice("b")
	cancel()
	awaitChoice("a")
	second.await("/metrics", "kvcluster_proxy_peers 1\n")
	if res, _ := first.do("GET", peers.Path, ""); res.StatusCode != http.StatusNotFound {
		t.Errorf("the client port serves the stream: status %d", res.StatusCode)
	}
}
