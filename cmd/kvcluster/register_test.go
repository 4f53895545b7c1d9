package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// A worker can be registered right after its node was launched. The command waits for the node, up to
// --timeout.
func TestRegisterAtStartingNode(t *testing.T) {
	cleanEnvironment(t)
	var requests atomic.Int32
	serves := int32(3)
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) < serves {
			w.Header().Set("X-Kvcluster-Starting", "true")
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = w.Write([]byte(`{"node":"n1","waiting_for":"two voters"}`))
			return
		}
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write([]byte(`{"status":"ok"}`))
	}))
	defer node.Close()
	register := []string{"register", "7", "tcp://h:1", "-m", "m", "-b", "16", "-s", node.URL}
	code, out, errs := kvcluster(t, register...)
	if code != exitOK || !strings.Contains(out, "registered 7") || strings.Count(errs, "two voters") != 1 {
		t.Errorf("exit code %d, %q, %q", code, out, errs)
	}
	serves = 1 << 30
	if code, _, errs = kvcluster(t, append(register, "--timeout", "1s")...); code != exitNoServer || !strings.Contains(errs, "two voters") {
		t.Errorf("one that never starts: exit code %d, %q", code, errs)
	}
}

func TestRegisterNamesTheKeyFlag(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }))
	defer engine.Close()
	if code, _, errs := kvcluster(t, "register", engine.URL, "-s", engine.URL); code != exitFailed || !strings.Contains(errs, "--engine-key-file") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}

func TestRegisterBeforeTheEngineServes(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer engine.Close()
	if code, _, errs := kvcluster(t, "register", engine.URL, "-s", engine.URL); code != exitFailed || !strings.Contains(errs, "has loaded its model") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}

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
