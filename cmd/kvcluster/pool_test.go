package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// startEngineWithPath serves what vLLM reports about the model m. Nothing publishes at its event endpoint.
func startEngineWithPath(t *testing.T, path *atomic.Value) *httptest.Server {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, map[string]string{
			"/kv_event_sources": `{"0":{"endpoint":"ipc:///nonexistent/engine"}}`,
			"/metrics":          `vllm:cache_config_info{block_size="32"} 1`,
			"/v1/models":        fmt.Sprintf(`{"data":[{"id":"m","root":%q}]}`, path.Load()),
		}[r.URL.Path])
	}))
	t.Cleanup(server.Close)
	return server
}

// awaitOutput repeats a command until its output has a text, or no longer has it.
func awaitOutput(t *testing.T, text string, present bool, args ...string) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		out := ok(t, args...)
		if strings.Contains(out, text) == present {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%v: want %q to be present: %v, in %s", args, text, present, out)
		}
	}
}

func TestPoolIsAddedToARegisteredEngine(t *testing.T) {
	cleanEnvironment(t)
	var path atomic.Value
	path.Store("/models/Llama-3-8B")
	node, engine := serve(t), startEngineWithPath(t, &path).URL
	pool := []string{"register", "pool", "ipc:///nonexistent/master", "--mooncake", "-s", node}
	refused := func(advice string) {
		t.Helper()
		if code, _, errs := kvcluster(t, pool...); code != exitUsage || !strings.Contains(errs, advice) {
			t.Errorf("exit code %d: %s", code, errs)
		}
	}
	refused("register an engine first")
	ok(t, "register", engine, "-s", node)
	ok(t, pool...)
	exported := ok(t, "export", "-s", node)
	if strings.Count(exported, `"block_size": 32`) != 2 || !strings.Contains(exported, `"model_path": "/models/Llama-3-8B"`) {
		t.Errorf("exported %s", exported)
	}
	if table := ok(t, "workers", "-s", node); strings.Count(table, "no replay endpoint") != 1 {
		t.Errorf("only the engine should lack a replay endpoint:\n%s", table)
	}

	ok(t, "register", engine, "--pool", "pol", "-s", node)
	awaitOutput(t, `names the pool "pol", which is not registered`, true, "workers", "-s", node)
	ok(t, "register", engine, "--pool", "pool", "-s", node)
	awaitOutput(t, "names the pool", false, "workers", "-s", node)
	ok(t, append(pool, "--pool-model", "v2@Llama-3-8B")...)
	awaitOutput(t, `"pool_model": "v2@Llama-3-8B"`, true, "export", "-s", node)
	ok(t, append(pool, "--pool-parts", "2", "--pool-standby", "tcp://"+strings.TrimPrefix(engine, "http://"))...)
	for _, c := range []struct{ flag, value, gone, kept string }{
		{"--pool-model", "", "pool_model", "pool_parts"},
		{"--pool-parts", "0", "pool_parts", "pool_standbys"},
		{"--pool-standby", "", "pool_standbys", "model_path"},
	} {
		for range 2 {
			ok(t, "register", "pool", "ipc:///nonexistent/master", c.flag, c.value, "-s", node)
		}
		awaitOutput(t, c.gone, false, "export", "-s", node)
		awaitOutput(t, c.kept, true, "export", "-s", node)
	}
	ok(t, "register", engine, "--pool", "", "-s", node)
	awaitOutput(t, `"pool":`, false, "export", "-s", node)

	ok(t, "register", "other", "ipc:///nonexistent/other", "-m", "other", "-b", "16", "-s", node)
	ok(t, append(pool, "--pool-model", "v3@Llama-3-8B")...) // a registered pool keeps its model
	pool[1] = "second"
	refused("--model")
}

// The engine keeps its blocks, because its worker is not registered anew.
func TestDiscoveryFollowsThePathOfTheWeights(t *testing.T) {
	cleanEnvironment(t)
	var path atomic.Value
	path.Store("")
	ip, port, _ := net.SplitHostPort(startEngineWithPath(t, &path).Listener.Addr().String())
	node, kube := serve(t), newFakeAPIServer(t)
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "1", ip: ip, annotations: map[string]string{"kvcluster/http-port": port}})
	log := kube.discover(t, node, "--resync", "1s")
	awaitOutput(t, "k8s/a/e/1", true, "export", "-s", node)
	path.Store("/models/m-v2")
	awaitOutput(t, `"model_path": "/models/m-v2"`, true, "export", "-s", node)
	if text := log.String(); strings.Contains(text, "unregistered") {
		t.Error(text)
	}
}
