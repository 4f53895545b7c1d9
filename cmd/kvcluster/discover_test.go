package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/router/api"
)

type fakePod struct {
	namespace, name, uid, ip, phase string
	annotations, labels             map[string]string
	unready, terminating            bool
	command                         string
}

func (p fakePod) MarshalJSON() ([]byte, error) {
	var deleted *time.Time
	if p.terminating {
		deleted = new(time.Unix(1, 0))
	}
	ready := map[string]string{"type": "Ready", "status": map[bool]string{false: "True", true: "False"}[p.unready]}
	return json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Pod",
		"metadata": map[string]any{"namespace": p.namespace, "name": p.name, "uid": p.uid, "annotations": p.annotations, "labels": p.labels, "deletionTimestamp": deleted},
		"spec":     map[string]any{"containers": []any{map[string]any{"args": []string{p.command}}}},
		"status":   map[string]any{"podIP": p.ip, "phase": p.phase, "conditions": []any{ready}},
	})
}

// fakeAPIServer lists one pod per page. make test-kubernetes uses the real server.
type fakeAPIServer struct {
	kubeconfig string
	failing    atomic.Bool // lists fail after their first page
	failures   atomic.Int32

	mu     sync.Mutex
	pods   map[string]fakePod // by UID
	events []fakeEvent        // the resource version is the length
}

type fakeEvent struct {
	Type   string  `json:"type"`
	Object fakePod `json:"object"`
}

func newFakeAPIServer(t *testing.T) *fakeAPIServer {
	f := &fakeAPIServer{kubeconfig: filepath.Join(t.TempDir(), "kubeconfig"), pods: map[string]fakePod{}}
	mux := http.NewServeMux()
	mux.Handle("GET /api/v1/pods", f)
	mux.Handle("GET /api/v1/namespaces/{namespace}/pods", f)
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	text := fmt.Sprintf(`{"current-context":"c","contexts":[{"name":"c","context":{"cluster":"c","namespace":"a"}}],"clusters":[{"name":"c","cluster":{"server":%q}}]}`, server.URL)
	if err := os.WriteFile(f.kubeconfig, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return f
}

// apply changes a pod. The event "" deletes it without telling the watchers.
func (f *fakeAPIServer) apply(event string, p fakePod) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pods[p.uid] = p; event == "DELETED" || event == "" {
		delete(f.pods, p.uid)
	}
	if event != "" {
		f.events = append(f.events, fakeEvent{event, p})
	}
}

func (f *fakeAPIServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	visible := func(p fakePod) bool {
		return q.Get("labelSelector") == "app=engine" && (r.PathValue("namespace") == "" || r.PathValue("namespace") == p.namespace)
	}
	w.Header().Set("Content-Type", "application/json")
	if q.Get("watch") == "true" {
		f.watch(w, r, visible)
		return
	}
	if q.Has("continue") && f.failing.Load() {
		f.failures.Add(1)
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	// The continue token keeps the first page's version, so that the watch repeats later changes.
	version, after, paged := strings.Cut(q.Get("continue"), "/")
	if !paged {
		version = strconv.Itoa(len(f.events))
	}
	items, metadata := []fakePod{}, map[string]string{"resourceVersion": version}
	for _, uid := range slices.Sorted(maps.Keys(f.pods)) {
		if uid <= after || !visible(f.pods[uid]) {
			continue
		}
		if len(items) == 1 {
			metadata["continue"] = version + "/" + items[0].uid
			break
		}
		items = append(items, f.pods[uid])
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"apiVersion": "v1", "kind": "PodList", "metadata": metadata, "items": items})
}

func (f *fakeAPIServer) watch(w http.ResponseWriter, r *http.Request, visible func(fakePod) bool) {
	next, _ := strconv.Atoi(r.URL.Query().Get("resourceVersion"))
	for ; r.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
		f.mu.Lock()
		events := f.events[next:]
		f.mu.Unlock()
		next += len(events)
		for _, e := range events {
			if visible(e.Object) {
				_ = json.NewEncoder(w).Encode(e)
			}
		}
		w.(http.Flusher).Flush()
	}
}

// awaitRanks waits for exactly these lines: worker, rank, model, block size, endpoint, replay endpoint.
func awaitRanks(t *testing.T, node string, want ...string) {
	t.Helper()
	awaitTrue(t, func() string {
		var got []string
		for _, w := range parsed[[]api.Worker](t, ok(t, "workers", "--json", "-s", node)) {
			for rank, l := range w.Listeners {
				got = append(got, strings.TrimSpace(fmt.Sprintf("%s %s %s %d %s %s", w.Instance, rank, w.Model, w.BlockSize, l.Endpoint, l.Replay)))
			}
		}
		slices.Sort(got)
		return cmp.Diff(slices.Sorted(slices.Values(want)), got)
	})
}

func awaitLog(t *testing.T, log *lockedBuffer, want string) {
	t.Helper()
	awaitTrue(t, func() string {
		if text := log.String(); !strings.Contains(text, want) {
			return fmt.Sprintf("no %q in:\n%s", want, text)
		}
		return ""
	})
}

var staticEngines = []string{"--default", "events-port=1", "--default", "model=m", "--default", "block-size=16"}

func (f *fakeAPIServer) discover(t *testing.T, node string, args ...string) *lockedBuffer {
	_, log := beside(t, append([]string{"discover", "-s", node, "--kubeconfig", f.kubeconfig, "-l", "app=engine"}, args...)...)
	return log
}

func TestDiscoverFollowsPodEvents(t *testing.T) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	one := fakePod{namespace: "a", name: "e", uid: "1", ip: "127.0.0.11"}
	namesake := fakePod{namespace: "b", name: "e", uid: "2", ip: "::1", annotations: map[string]string{"kvcluster/ranks": "2", "kvcluster/replay-port": "3"}}
	kube.apply("ADDED", one)
	kube.apply("ADDED", namesake)
	kube.apply("ADDED", fakePod{namespace: "a", name: "pending", uid: "3"})
	kube.apply("ADDED", fakePod{namespace: "a", name: "refused", uid: "4", ip: "127.0.0.14", annotations: map[string]string{"kvcluster/model": strings.Repeat("m", 5000)}})
	log := kube.discover(t, node, append(staticEngines, "-A", "--resync", "1h")...)
	awaitRanks(t, node, "k8s/a/e/1 0 m 16 tcp://127.0.0.11:1", "k8s/b/e/2 0 m 16 tcp://[::1]:1 tcp://[::1]:3", "k8s/b/e/2 1 m 16 tcp://[::1]:2 tcp://[::1]:4")
	awaitLog(t, log, "register k8s/a/refused/4")

	one.ip, namesake.annotations = "127.0.0.12", map[string]string{"kvcluster/model": "other"}
	kube.apply("MODIFIED", one)
	kube.apply("MODIFIED", namesake)
	awaitRanks(t, node, "k8s/a/e/1 0 m 16 tcp://127.0.0.12:1", "k8s/b/e/2 0 other 16 tcp://[::1]:1")

	// A new pod with the same name and IP is a new worker. A bad annotation keeps the old registration.
	namesake.annotations = map[string]string{"kvcluster/ranks": "many"}
	kube.apply("MODIFIED", namesake)
	kube.apply("DELETED", one)
	one.uid = "5"
	kube.apply("ADDED", one)
	const notice = "k8s/b/e/2:refused 0 unknown 1 inproc://unindexed/k8s/b/e/2:refused"
	awaitRanks(t, node, "k8s/a/e/5 0 m 16 tcp://127.0.0.12:1", "k8s/b/e/2 0 other 16 tcp://[::1]:1", notice)
	awaitLog(t, log, "invalid ranks")

	one.phase = "Failed"
	kube.apply("MODIFIED", one)
	kube.apply("DELETED", namesake)
	awaitRanks(t, node)
}

func TestDiscoverReconcilesAgainstTheFullList(t *testing.T) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	for id, ip := range map[string]int{"k8s/a/e1/1": 11, "k8s/a/e2/2": 12, "k8s/a/deleted/3": 13, "manual": 14, "other/a/e/5": 15} {
		ok(t, "register", id, fmt.Sprintf("tcp://127.0.0.%d:1", ip), "-m", "m", "-b", "16", "-s", node)
	}
	e1, e2 := "k8s/a/e1/1 0 m 16 tcp://127.0.0.11:1", "k8s/a/e2/2 0 m 16 tcp://127.0.0.12:1"
	manual, other := "manual 0 m 16 tcp://127.0.0.14:1", "other/a/e/5 0 m 16 tcp://127.0.0.15:1"
	kube.apply("ADDED", fakePod{namespace: "a", name: "e1", uid: "1", ip: "127.0.0.11"})
	kube.apply("ADDED", fakePod{namespace: "a", name: "e2", uid: "2", ip: "127.0.0.12"})
	kube.apply("ADDED", fakePod{namespace: "unwatched", name: "e", uid: "6", ip: "127.0.0.16"})

	kube.failing.Store(true)
	log := kube.discover(t, node, append(staticEngines, "--resync", "1s", "--default", "http-port=0")...)
	awaitTrue(t, func() string { // four failures outlast the resync interval
		if kube.failures.Load() < 4 {
			return "too few lists"
		}
		return ""
	})
	awaitRanks(t, node, e1, e2, "k8s/a/deleted/3 0 m 16 tcp://127.0.0.13:1", manual, other)

	kube.failing.Store(false)
	awaitRanks(t, node, e1, e2, manual, other)
	awaitLog(t, log, "msg=unregistered")
	if text := log.String(); strings.Count(text, "registered worker=") != 1 {
		t.Errorf("workers that were already correct were changed:\n%s", text)
	}

	kube.apply("", fakePod{uid: "2"})
	ok(t, "unregister", "k8s/a/e1/1", "-m", "m", "-s", node)
	awaitRanks(t, node, e1, manual, other)
}

func TestDiscoverAsksTheEngine(t *testing.T) {
	cleanEnvironment(t)
	var loaded atomic.Bool
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !loaded.Load():
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.URL.Path == "/server_info":
			fmt.Fprint(w, `{"kv_events":{"endpoint_host":"*","endpoint_port_base":1,"block_size":8,"dp_size":2}}`)
		case r.URL.Path == "/v1/models":
			fmt.Fprint(w, `{"data":[{"id":"llama"}]}`)
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(engine.Close)
	ip, port, _ := net.SplitHostPort(engine.Listener.Addr().String())
	node, kube := serve(t), newFakeAPIServer(t)
	pod := fakePod{namespace: "a", name: "e", uid: "1", ip: ip, annotations: map[string]string{"kvcluster/http-port": port}}
	kube.apply("ADDED", pod)
	awaitLog(t, kube.discover(t, node), "HTTP 503")
	loaded.Store(true)
	awaitRanks(t, node, "k8s/a/e/1 0 llama 8 tcp://127.0.0.1:1", "k8s/a/e/1 1 llama 8 tcp://127.0.0.1:2")
	if out := ok(t, "workers", "--json", "-s", node); !strings.Contains(out, engine.URL) {
		t.Errorf("no serving URL: %s", out)
	}

	// The old IP is dropped at once, although nothing responds at the new one.
	pod.ip = "127.0.0.12"
	kube.apply("MODIFIED", pod)
	awaitRanks(t, node)
}

func TestDiscoverDrainsPodsThatCannotServe(t *testing.T) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	const id = "k8s/a/e/1"
	pod := fakePod{namespace: "a", name: "e", uid: "1", ip: "127.0.0.11", unready: true}
	kube.apply("ADDED", pod)
	ok(t, "register", "manual", "ipc:///nonexistent/a", "-m", "m", "-b", "16", "-s", node)
	ok(t, "drain", "manual", "--by", "discovery", "-s", node)
	log := kube.discover(t, node, append(staticEngines, "--resync", "1h")...)
	expect := func(parties string) {
		t.Helper()
		kube.apply("MODIFIED", pod)
		awaitDrains(t, node, id+":"+parties+" manual:discovery")
	}
	expect("discovery")
	pod.unready = false
	expect("")
	ok(t, "drain", id, "-s", node)
	pod.unready = true
	expect("operator+discovery")
	pod.unready = false
	expect("operator")
	if text := log.String(); strings.Contains(text, "unregistered") {
		t.Errorf("a change of readiness cost the worker its blocks:\n%s", text)
	}

	pod.ip = "127.0.0.12"
	kube.apply("MODIFIED", pod)
	awaitRanks(t, node, id+" 0 m 16 tcp://127.0.0.12:1", "manual 0 m 16 ipc:///nonexistent/a")
	expect("operator")
	ok(t, "drain", "--undo", id, "-s", node)
	pod.terminating = true
	expect("discovery")
	awaitLog(t, log, "its pod is terminating")
}

func TestDiscoverRegistersWhileTheIndexCannotDrain(t *testing.T) {
	cleanEnvironment(t)
	node, kube := serve(t), newFakeAPIServer(t)
	target, err := url.Parse(node)
	if err != nil {
		t.Fatal(err)
	}
	var upgraded atomic.Bool
	forward := relayTo(target)
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/drain" && !upgraded.Load() {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(old.Close)
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "1", ip: "127.0.0.11", unready: true})
	awaitLog(t, kube.discover(t, old.URL, append(staticEngines, "--resync", "1h")...), "requires version 1.2")
	kube.apply("ADDED", fakePod{namespace: "a", name: "e", uid: "2", ip: "127.0.0.12"})
	awaitDrains(t, node, "k8s/a/e/1: k8s/a/e/2:")
	upgraded.Store(true)
	awaitDrains(t, node, "k8s/a/e/1:discovery k8s/a/e/2:")
}

// listenOnConsecutivePorts returns two loopback listeners.
func listenOnConsecutivePorts(t *testing.T) (pair []net.Listener, port int) {
	for range 100 {
		first, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { first.Close() })
		port = first.Addr().(*net.TCPAddr).Port
		if second, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port+1)); err == nil {
			t.Cleanup(func() { second.Close() })
			return []net.Listener{first, second}, port
		}
	}
	t.Fatal("no two consecutive ports are free")
	return nil, 0
}

func TestDiscoverRegistersEachServerOfAPod(t *testing.T) {
	cleanEnvironment(t)
	listeners, port := listenOnConsecutivePorts(t)
	for i, l := range listeners {
		mux := http.NewServeMux()
		mux.HandleFunc("/kv_event_sources", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"%d":{"endpoint":"ipc:///nonexistent/%[1]d"}}`, 2+i)
		})
		go http.Serve(l, mux)
	}
	node, kube := serve(t), newFakeAPIServer(t)
	pod := fakePod{namespace: "a", name: "e", uid: "1", ip: "127.0.0.1", command: "vllm serve m -dpm -dpl $(RANKS)"}
	kube.apply("ADDED", pod)
	log := kube.discover(t, node, "--default", "model=m", "--default", "block-size=16", "--default", fmt.Sprint("http-port=", port))
	awaitLog(t, log, "set servers to the value of --data-parallel-size-local")

	pod.command, pod.unready = "vllm serve m --data-parallel-multi-port-external-lb --data-parallel-size-local=2", true
	kube.apply("MODIFIED", pod)
	first, second := "k8s/a/e/1", fmt.Sprint("k8s/a/e/1:", port+1)
	awaitRanks(t, node, first+" 2 m 16 ipc:///nonexistent/2", second+" 3 m 16 ipc:///nonexistent/3")
	awaitDrains(t, node, first+":discovery "+second+":discovery")
	if out := ok(t, "workers", "--json", "-s", node); !strings.Contains(out, "http://"+listeners[1].Addr().String()) {
		t.Errorf("the second server has no serving URL of its own: %s", out)
	}

	pod.annotations = map[string]string{"kvcluster/servers": "1"}
	kube.apply("MODIFIED", pod)
	awaitRanks(t, node, first+" 2 m 16 ipc:///nonexistent/2")
}

func TestDiscoverUsage(t *testing.T) {
	cleanEnvironment(t)
	kube := newFakeAPIServer(t)
	for args, want := range map[string]string{
		"":                                "--selector",
		"--selector=":                     "matches every pod",
		"-l a=(b":                         "invalid --selector",
		"-l a -n x -A":                    "can't be used together",
		"-l a -n ../x":                    "invalid --namespace",
		"-l a --id-prefix a/b":            "invalid --id-prefix",
		"-l a --resync 0s":                "at least 1s",
		"-l a --default port=1":           "events-port",
		"-l a --default http-port=65536":  "0 to 65535",
		"-l a --kubeconfig " + os.DevNull: "no cluster is configured",
		"-l a --kubeconfig discover.go":   "load the Kubernetes configuration",
	} {
		code, _, errs := kvcluster(t, append([]string{"discover", "-s", "127.0.0.1:1", "--kubeconfig", kube.kubeconfig}, strings.Fields(args)...)...)
		if code != exitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, %q", args, code, errs)
		}
	}
}
