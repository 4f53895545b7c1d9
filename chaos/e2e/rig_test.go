package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// clusterNodes returns the number of nodes that startNode runs. Several nodes form an in-process cluster.
// Tests then query the node that joined last, so that most responses involve other nodes.
func clusterNodes(t testing.TB) int {
	text := os.Getenv("KVCLUSTER_TEST_NODES")
	if text == "" {
		return 1
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		t.Fatalf("KVCLUSTER_TEST_NODES=%s is no number of nodes", text)
	}
	return n
}

// startNode runs a node or a cluster on free ports until the test ends. It returns the URL of the node that
// started last.
func startNode(t testing.TB, edit func(*node.Config)) string {
	t.Helper()
	urls := startNodes(t, clusterNodes(t), edit)
	return urls[len(urls)-1]
}

// isQueriedNode reports whether c configures the node whose URL startNode returns.
func isQueriedNode(t testing.TB, c *node.Config) bool {
	n := clusterNodes(t)
	return n == 1 || c.Name == fmt.Sprintf("n%d", n)
}

// clusters maps the URL of each in-process cluster node to the URLs of all nodes of its cluster.
var clusters sync.Map

// nodesOf returns the URLs of all nodes of the cluster that a node belongs to.
func nodesOf(url string) []string {
	if all, ok := clusters.Load(url); ok {
		return all.([]string)
	}
	return []string{url}
}

// replicasOf returns the number of replicas per partition in url's cluster.
func replicasOf(url string) int { return min(replicas, len(nodesOf(url))) }

const replicas = 2

// startNodes runs n nodes, as one cluster if n > 1, and returns when every partition has its owners.
func startNodes(t testing.TB, n int, edit func(*node.Config)) (urls []string) {
	t.Helper()
	if n == 1 {
		return []string{startOne(t, edit)}
	}
	seed := ""
	dir := t.TempDir()
	for i := range n {
		name := fmt.Sprintf("n%d", i+1)
		data := filepath.Join(dir, name)
		// Not :0, which a connection may take between the choice of a port and its use.
		at, err := freeAddresses(3)
		if err != nil {
			t.Fatal(err)
		}
		urls = append(urls, startOne(t, func(c *node.Config) {
			c.Name = name
			c.Cluster = &node.ClusterConfig{
				Data: data, Label: dir[max(0, len(dir)-60):], Host: "127.0.0.1", Gossip: at[0], Raft: at[1], Link: at[2], Weight: 1, Replicas: replicas,
				QueryDeadline: time.Second, // several nodes share this process with the engines
			}
			if seed != "" {
				c.Cluster.Seeds = []string{seed}
			}
			if edit != nil {
				edit(c)
			}
		}))
		if seed == "" {
			if seed, err = rig.GossipAddress(data); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, url := range urls {
		clusters.Store(url, urls)
		await(t, 60*time.Second, func() string { return unbalanced(t, url, n, replicas) })
	}
	t.Cleanup(func() {
		for _, url := range urls {
			clusters.Delete(url)
		}
	})
	return urls
}

// unbalanced returns "" if the node is ready and sees the given number of members, with all owners of every
// partition ready. Otherwise it describes what is missing.
func unbalanced(t testing.TB, url string, members, replicas int) string {
	var shards api.Shards
	if status, body := call(t, "GET", url+"/shards", nil, &shards); status != 200 {
		return fmt.Sprintf("%s: HTTP %d %s", url, status, body)
	}
	if what := rig.Unbalanced(shards, members, replicas); what != "" {
		return url + ": " + what
	}
	var st api.Status
	if status, body := call(t, "GET", url+"/status", nil, &st); status != 200 || !st.Ready {
		return fmt.Sprintf("%s is not ready: %s", url, body)
	}
	return ""
}

// startOne runs one node.
func startOne(t testing.TB, edit func(*node.Config)) string {
	t.Helper()
	cfg := node.Defaults()
	addr := make(chan net.Addr, 1)
	cfg.Router.Address = "127.0.0.1:0"
	cfg.Router.OnListen = func(a net.Addr) { addr <- a }
	cfg.Ingest.ProbeAfter, cfg.Ingest.ProbeMax = 300*time.Millisecond, time.Second
	if edit != nil {
		edit(&cfg)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- node.Run(ctx, cfg, testLogger(t)) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("node: %v", err)
		}
	})
	select {
	case a := <-addr:
		return "http://" + a.String()
	case err := <-ended:
		ended <- nil
		t.Fatalf("node did not start: %v", err)
	case <-time.After(20 * time.Second):
		t.Fatal("node did not start in 20 s")
	}
	return ""
}

// testLogger writes warnings and errors of the node into the test's log.
func testLogger(t testing.TB) *slog.Logger {
	level := slog.LevelWarn
	if os.Getenv("KVCLUSTER_TEST_DEBUG") != "" {
		level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(testWriter{t}, &slog.HandlerOptions{Level: level}))
}

type testWriter struct{ t testing.TB }

func (w testWriter) Write(p []byte) (int, error) {
	w.t.Log(string(bytes.TrimSpace(p)))
	return len(p), nil
}

// call sends a request and decodes a 2xx response into out. It returns the status and body.
func call(t testing.TB, method, url string, body, out any) (int, string) {
	t.Helper()
	raw, ok := body.([]byte)
	if !ok && body != nil {
		var err error
		if raw, err = json.Marshal(body); err != nil {
			t.Fatal(err)
		}
	}
	req, err := http.NewRequest(method, url, bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	return send(t, req, out)
}

// send is call for a request that has its own headers.
func send(t testing.TB, req *http.Request, out any) (int, string) {
	t.Helper()
	req.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	ans, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	if out != nil && resp.StatusCode/100 == 2 {
		if err := json.Unmarshal(ans, out); err != nil {
			t.Fatalf("%s %s: %v in %s", req.Method, req.URL, err, ans)
		}
	}
	return resp.StatusCode, string(ans)
}

// await polls until done returns "". After limit it fails the test with the latest result of done.
func await(t testing.TB, limit time.Duration, done func() string) {
	t.Helper()
	if _, ok := t.(*failureRecorder); ok {
		limit = min(limit, 5*time.Second) // a mutant's check is expected to time out
	}
	deadline := time.Now().Add(limit)
	for {
		last := done()
		if last == "" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("after %v: %s", limit, last)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// workerID is an instance and rank as they appear in responses.
type workerID struct{ instance, rank string }

// fleetOracle builds a model from the mock engines' own record of what they publish.
type fleetOracle struct {
	at []mockengine.Endpoint // by publisher; set before the fleet runs
	mu struct {
		sync.Mutex
		model *model.Model[workerID]
	}
}

func newFleetOracle() *fleetOracle {
	tr := &fleetOracle{}
	tr.mu.model = model.New[workerID](model.Config{})
	return tr
}

func (tr *fleetOracle) worker(publisher int) workerID {
	e := tr.at[publisher]
	return workerID{strconv.FormatUint(e.Instance, 10), strconv.FormatUint(uint64(e.Rank), 10)}
}

// Append implements mockengine.Sink.
func (tr *fleetOracle) Append(r mockengine.Record) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	h := tr.worker(r.Publisher)
	switch r.Kind {
	case mockengine.RecordIncarnation:
		tr.mu.model.Remove(h)
	case mockengine.RecordCleared:
		tr.mu.model.Apply(h, model.Event{Kind: model.Cleared, Tier: model.AllTiers})
	case mockengine.RecordRemoved:
		tr.mu.model.Apply(h, model.Event{Kind: model.Removed, Tier: int(r.Tier), Engines: append([]uint64(nil), r.Engines...)})
	case mockengine.RecordStored:
		tr.mu.model.Apply(h, model.Event{
			Kind: model.Stored, Tier: int(r.Tier), HasParent: r.HasParent, Parent: r.Parent,
			Engines: append([]uint64(nil), r.Engines...), Locals: append([]uint64(nil), r.Locals...),
		})
	}
}

// startFleet runs mock engines that register at a node and record into an oracle.
func startFleet(t *testing.T, url string, cfg mockengine.Config) (*mockengine.Fleet, *fleetOracle, <-chan error) {
	t.Helper()
	tr := newFleetOracle()
	cfg.Sink, cfg.Register, cfg.Model, cfg.Stay = tr, url, "parity", true
	f, err := mockengine.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	network, err := zmq.New(zmq.Config{Logger: testLogger(t)})
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Open(network); err != nil {
		t.Fatal(err)
	}
	tr.at = f.Endpoints()
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- f.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Errorf("fleet: %v", err)
		}
		if err := network.Close(); err != nil {
			t.Errorf("network: %v", err)
		}
	})
	return f, tr, ended
}

// settle waits until the fleet has played its trace and the node, or all owners of a
// cluster together, hold and credit what the engines hold.
func settle(t *testing.T, url string, f *mockengine.Fleet, limit time.Duration) {
	t.Helper()
	select {
	case <-f.Done():
	case <-time.After(limit):
		t.Fatalf("the fleet did not finish in %v:\n%s", limit, f.Stats())
	}
	await(t, 60*time.Second, func() string {
		held, want := statusOf(t, url).Index.Held, f.Stats().Held
		_, workers := call(t, "GET", url+"/workers", nil, nil)
		joining := strings.Contains(workers, "not credited until") // such a worker scores 0 without a mark
		if held["device"] == want[indexer.Device] && held["host_pinned"] == want[indexer.Host] && !joining {
			return ""
		}
		return fmt.Sprintf("node holds %v, engines hold %v\n%s", held, want, workers)
	})
}

// queryResponse is the part of a /query response that the tests check. Scores are in tokens.
type queryResponse struct {
	Scores    map[string]map[string]int `json:"scores"`
	Instances map[string]struct {
		Longest int            `json:"longest_matched"`
		GPU     int            `json:"gpu"`
		CPU     int            `json:"cpu"`
		Disk    int            `json:"disk"`
		DP      map[string]int `json:"dp"`
	} `json:"instances"`
	Partial, Stale bool
	Missing        []string
}

// conversations returns n requests. They are generated, unless KVCLUSTER_TEST_TRACES names the directory of the
// public conversation trace.
func conversations(t *testing.T, n int) *trace.Trace {
	t.Helper()
	tr, err := trace.Generate(trace.DefaultGenerate(n))
	if dir := os.Getenv("KVCLUSTER_TEST_TRACES"); dir != "" {
		tr, err = trace.ReadFile(filepath.Join(dir, oplist.Conversation))
	}
	if err != nil {
		t.Fatal(err)
	}
	return tr.Head(n)
}

// wholeTrace is the number of requests in the public conversation trace.
const wholeTrace = 12031
