package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestDiscoverFollowsAnEnginesRanks(t *testing.T) {
	cleanEnvironment(t)
	var ranks atomic.Int32
	ranks.Store(2)
	engine := http.NewServeMux()
	engine.HandleFunc("/server_info", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"kv_events":{"endpoint_host":"*","endpoint_port_base":1,"block_size":8,"dp_size":%d}}`, ranks.Load())
	})
	engine.HandleFunc("/v1/models", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data":[{"id":"m"}]}`) })
	server := httptest.NewServer(engine)
	t.Cleanup(server.Close)
	ip, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	node, kube := serve(t), newFakeAPIServer(t)
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "1", ip: ip, annotations: map[string]string{"kvcluster/http-port": port}})
	kube.discover(t, node, "--resync", "1s")
	for _, n := range []int32{2, 4, 1} {
		ranks.Store(n)
		var want []string
		for rank := range n {
			want = append(want, fmt.Sprintf("k8s/a/e/1 %d m 8 tcp://127.0.0.1:%d", rank, rank+1))
		}
		awaitRanks(t, node, want...)
	}
}
