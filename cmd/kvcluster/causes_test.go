package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pebbe/zmq4"
)

// fails runs a command that has to end with an exit code, and a message that has all the parts.
func fails(t *testing.T, want int, args []string, parts ...string) {
	t.Helper()
	code, _, errs := kvcluster(t, args...)
	for _, part := range parts {
		if code != want || !strings.Contains(errs, part) {
			t.Errorf("%v: exit code %d and %q, want %d and %q", args, code, errs, want, part)
		}
	}
}

// startEngineBehind serves a mock vLLM of the model m. intercept may write the beginning of a response.
func startEngineBehind(t *testing.T, intercept func(w http.ResponseWriter, path string) (done bool)) string {
	engine := newEngineSlot(t).start("m", 16, "")
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !intercept(w, r.URL.Path) {
			(*engine.handler.Load())(w, r)
		}
	}))
	t.Cleanup(front.Close)
	return front.URL
}

// vLLM keeps a series for each set of adapters that has ever run together.
func TestEngineWithLargeMetricsIsScored(t *testing.T) {
	cleanEnvironment(t)
	series := `vllm:lora_requests_info{max_lora="8",running_lora_adapters="` + strings.Repeat("adapter,", 28) + `a",waiting_lora_adapters=""} 1.7e+09` + "\n"
	engine := startEngineBehind(t, func(w http.ResponseWriter, path string) bool {
		if path == "/metrics" {
			_, _ = io.WriteString(w, strings.Repeat(series, 36<<20/len(series)))
		}
		return false
	})
	node := serve(t)
	ok(t, "register", "w", engine, "-s", node)
	tokens := strings.Repeat("7,", 32) + "7"
	res, err := http.Post(engine+"/v1/completions", "application/json", strings.NewReader(`{"model":"m","max_tokens":1,"prompt":[`+tokens+`]}`))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	awaitOutput(t, `"longest_matched":32`, true, "query", "-m", "m", "-t", tokens, "--json", "-s", node)
}

func TestUnreadableResponsesAreNamed(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	failing := startEngineBehind(t, func(w http.ResponseWriter, path string) bool {
		if path == "/metrics" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		return path == "/metrics"
	})
	fails(t, exitUsage, []string{"register", failing, "-s", node}, "/metrics: HTTP 503", "--block-size")
	ok(t, "register", failing, "-b", "16", "-s", node)

	huge := startEngineBehind(t, func(w http.ResponseWriter, path string) bool {
		if path == "/v1/models" {
			_, _ = io.WriteString(w, strings.Repeat(" ", 32<<20))
		}
		return false
	})
	fails(t, exitFailed, []string{"register", huge, "-s", node}, "/v1/models: exceeds the size limit of 32 MiB")

	// The metrics of an older vLLM are all that names its ranks.
	old := startEngineBehind(t, func(w http.ResponseWriter, path string) bool {
		status := map[string]int{"/metrics": http.StatusServiceUnavailable, "/kv_event_sources": http.StatusNotFound}[path]
		if status != 0 {
			w.WriteHeader(status)
		}
		return status != 0
	})
	fails(t, exitFailed, []string{"register", old, "-b", "16", "--events-port", fmt.Sprint(closedPort(t)), "-s", node}, "ranks", "/metrics: HTTP 503")
}

// bindZMQ returns the endpoint of a libzmq socket, as engines have.
func bindZMQ(t *testing.T, kind zmq4.Type) string {
	socket, err := zmq4.NewSocket(kind)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	if err := socket.Bind("tcp://127.0.0.1:*"); err != nil {
		t.Fatal(err)
	}
	endpoint, err := socket.GetLastEndpoint()
	if err != nil {
		t.Fatal(err)
	}
	return endpoint
}

func TestWorkersAndStatusSayWhyNothingConnects(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	replaySocket, closed := bindZMQ(t, zmq4.ROUTER), fmt.Sprint("tcp://127.0.0.1:", closedPort(t))
	ok(t, "register", "overlapping", replaySocket, "-m", "m", "-b", "16", "-s", node)
	ok(t, "register", "stopped", closed, "-m", "m", "-b", "16", "-s", node)
	ok(t, "register", "swapped", bindZMQ(t, zmq4.PUB), "--replay", bindZMQ(t, zmq4.PUB), "-m", "m", "-b", "16", "-s", node)
	for _, cause := range []string{
		replaySocket + ": wrong kind of socket: the peer is a replay (ROUTER) socket",
		closed + ": connection refused",
		"the peer is an event (PUB) socket, expected ROUTER",
	} {
		awaitOutput(t, cause, true, "workers", "-s", node)
	}
	awaitOutput(t, "1 worker with another kind of socket at the endpoint", true, "status", "-s", node)
	awaitOutput(t, "1 worker with no publisher: start the engine", true, "status", "-s", node)
}

func TestStatusNamesTheLimitOnOpenFiles(t *testing.T) {
	cleanEnvironment(t)
	const openFiles, workers = 1000, 700 // streams get two thirds of the limit
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: openFiles, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	node := serve(t)
	var entries []map[string]any
	for i := range workers {
		entries = append(entries, map[string]any{"instance_id": i, "model_name": "m", "block_size": 16, "endpoint": fmt.Sprint("ipc:///nonexistent/", i)})
	}
	file, _ := json.Marshal(entries)
	ok(t, "import", inputFile(t, string(file)), "-s", node)
	awaitOutput(t, "with a failed stream: the ingest node has reached its limit on open files", true, "status", "-s", node)
	awaitOutput(t, "correct the endpoint", false, "status", "-s", node)
}

// The node would otherwise be blamed, once it no longer accepts the previous token.
func TestClientLogsABrokenTokenFile(t *testing.T) {
	cleanEnvironment(t)
	token := inputFile(t, "secret-of-a-router")
	router := startRouter(t, "proxy", "--server", serve(t), "--token-file", token)
	if err := os.WriteFile(token, []byte("secret with a typo"), 0o600); err != nil {
		t.Fatal(err)
	}
	router.awaitLog("cannot reload a secret file.*--token-file")
}

func TestStatusNamesARefusedEntryOfWorkers(t *testing.T) {
	cleanEnvironment(t)
	member := []string{"--data", t.TempDir(), "--name=n1", "--gossip=127.0.0.1:0", "--raft=127.0.0.1:0", "--link=127.0.0.1:0",
		"--partitions=8", "--drain-delay=0", "--block-size=16"}
	t.Run("first start", func(t *testing.T) {
		node := serve(t, append(member, "--workers=kept=ipc:///nonexistent/kept")...)
		ok(t, "register", "moved", "ipc:///nonexistent/old", "-m", "default", "-s", node)
	})
	node := serve(t, append(member, "--workers=kept=ipc:///nonexistent/kept,moved=ipc:///nonexistent/new")...)
	status := func() string { return ok(t, "status", "--json", "-s", node) }
	await(t, status, "--workers were not all registered: worker moved rank 0 at ipc:///nonexistent/new", "already registered; correct that")

	ok(t, "unregister", "moved", "-s", node)
	ok(t, "register", "moved", "ipc:///nonexistent/new", "-m", "default", "-s", node)
	awaitOutput(t, "--workers were not", false, "status", "--json", "-s", node)
}

func TestStatusSaysWhyDiscoveryCannotUseAPod(t *testing.T) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	var locked atomic.Bool
	locked.Store(true)
	engine := startEngineBehind(t, func(w http.ResponseWriter, _ string) bool {
		refuse := locked.Load()
		if refuse {
			w.WriteHeader(http.StatusUnauthorized)
		}
		return refuse
	})
	ip, port, _ := net.SplitHostPort(strings.TrimPrefix(engine, "http://"))
	pod := fakePod{namespace: "a", name: "e", uid: "1", ip: ip, annotations: map[string]string{"kvcluster/http-port": "web"}}
	kube.apply("ADDED", pod)
	kube.discover(t, node, "--resync", "1h")
	awaitOutput(t, `discovery cannot use this pod: invalid http-port "web"`, true, "workers", "-s", node)
	awaitOutput(t, "discovery cannot use 1 pod: k8s/a/e/1:refused: invalid http-port", true, "status", "--json", "-s", node)
	fails(t, exitNotFound, []string{"query", "--tokens", "1,2", "-s", node}, "no workers are registered")

	pod.annotations = map[string]string{"kvcluster/http-port": port}
	kube.apply("MODIFIED", pod)
	awaitOutput(t, "401", true, "workers", "-s", node)
	locked.Store(false)
	awaitRegistered(t, node, "k8s/a/e/1[]")
}

func TestReasonsStayText(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	ok(t, "import", "-s", node, inputFile(t, `[{"instance_id":"a:unindexed","model_name":"m","routing_group":"default/unindexed","block_size":1,
		"endpoint":"inproc://unindexed/a","serving_url":"http://127.0.0.1:1","unindexed_reason":"red\u001b[31m\rtext"}]`))
	for _, command := range []string{"workers", "status", "status --details"} {
		if out := ok(t, strings.Fields(command+" -s "+node)...); !strings.Contains(out, "[31m") || strings.ContainsAny(out, "\x1b\r") {
			t.Errorf("%s: %q", command, out)
		}
	}
}
