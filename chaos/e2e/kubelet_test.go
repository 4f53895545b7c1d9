//go:build ondemand

package e2e

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

var (
	kubeletChart = flag.String("kubelet.chart", "", "directory of the chart for TestUnderKubelet")
	kubeletHost  = flag.String("kubelet.host", "", "address at which pods reach the test")
)

const (
	indexService = "http://kvcluster.default.svc:8090"
	proxyService = "http://kvcluster-proxy.default.svc:8080"
	// The engines publish ten batches a second, so they can replay ten seconds.
	kubeletBatchEvery, kubeletBuffer = 100 * time.Millisecond, 100
	rolloutTimeout                   = 10 * time.Minute
)

// deployment is the chart on the Kubernetes cluster of deploy/machine, under traffic.
type deployment struct {
	*testing.T
	index   *client.Client // with the addresses that the chart gives its own clients
	engines []*chatEngine

	queries, marked, exact, chats, failures atomic.Int64
}

// TestUnderKubelet scales, rolls and replaces pods. No request may fail, no unmarked score may be wrong, and no
// worker may be cleared.
func TestUnderKubelet(t *testing.T) {
	if *kubeletChart == "" {
		t.Fatal("-kubelet.chart is not set; run make test-machine")
	}
	d := &deployment{T: t}
	t.Cleanup(d.printLogs)
	d.install()
	d.startEngines()
	before := d.incarnations()
	stop := d.startTraffic()
	time.Sleep(2 * kubeletBuffer * kubeletBatchEvery)

	for _, step := range []struct {
		commands []string
		members  int
	}{
		{[]string{"scale statefulset/kvcluster --replicas 7"}, 7},
		{[]string{"scale statefulset/kvcluster --replicas 3"}, 3},
		{[]string{"rollout restart statefulset/kvcluster"}, 3},
		{[]string{"delete pvc/data-kvcluster-0 --wait=false", "delete pod/kvcluster-0"}, 3},
		{[]string{"scale statefulset/kvcluster --replicas 5"}, 5}, // with the volumes of members that have left
		{[]string{"scale statefulset/kvcluster --replicas 3"}, 3},
	} {
		began := time.Now()
		for _, command := range step.commands {
			d.run("kubectl " + command)
		}
		d.awaitHealthy(step.members)
		t.Logf("%3.0f s  %s; %d of %d responses marked so far", time.Since(began).Seconds(), strings.Join(step.commands, ", "), d.marked.Load(), d.queries.Load())
		if after := d.incarnations(); !maps.Equal(before, after) {
			t.Fatalf("workers were cleared: incarnations changed from %v to %v", before, after)
		}
		if strings.HasPrefix(step.commands[0], "rollout") && strings.Contains(d.run("kubectl logs kvcluster-1"), "join complete") {
			t.Error("a restarted pod has joined anew")
		}
	}
	stop()

	await(t, time.Minute, d.acknowledge)
	marked := d.marked.Load()
	for k := range int(d.engines[0].sent.Load()) {
		d.query(k)
	}
	if d.marked.Load() != marked {
		t.Error("responses are marked at the end")
	}
	t.Logf("%d queries, of which %d were marked; %d scores had one right value; %d chats through the proxy; %d failures",
		d.queries.Load(), d.marked.Load(), d.exact.Load(), d.chats.Load(), d.failures.Load())
	t.Log(d.run("kubectl exec kvcluster-0 -- kvcluster status"))
}

func runLine(line string) (string, error) {
	words := strings.Fields(line)
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	return string(out), err
}

func (d *deployment) run(line string) string {
	d.Helper()
	out, err := runLine(line)
	if err != nil {
		d.Fatalf("%s: %v\n%s", line, err, out)
	}
	return out
}

func (d *deployment) printLogs() {
	if d.Failed() {
		for _, line := range []string{"kubectl get pods,pvc", "kubectl logs --prefix --tail 40 --selector app.kubernetes.io/name=kvcluster"} {
			out, _ := runLine(line) // the output has the error
			d.Log(out)
		}
	}
}

func (d *deployment) fail(format string, args ...any) {
	if d.failures.Add(1) <= 10 {
		d.Errorf("%s %s", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
	}
}

func (d *deployment) install() {
	d.run("helm install kvcluster " + *kubeletChart + " --wait --timeout 10m --set image.repository=localhost/kvcluster,image.tag=test," +
		"auth.from=admin,auth.insecure=true,proxy.enabled=true,proxy.replicas=1,proxy.resources.requests.cpu=50m,resources.requests.cpu=100m,resources.requests.memory=256Mi")
	servers := indexService
	for i := range 3 {
		servers += fmt.Sprintf(",kvcluster-%d.kvcluster-nodes.default.svc", i)
	}
	var err error
	if d.index, err = client.New(servers, 5*time.Second); err != nil {
		d.Fatal(err)
	}
	d.awaitHealthy(3)
}

// awaitHealthy waits until exactly n pods are members, hold their shares, and report no problem.
func (d *deployment) awaitHealthy(n int) {
	d.Helper()
	d.run(fmt.Sprint("kubectl rollout status statefulset/kvcluster --timeout ", rolloutTimeout))
	await(d, rolloutTimeout, func() string {
		time.Sleep(time.Second)
		var status api.Status
		var shards api.Shards
		if pods := d.run("kubectl get pods -o name --selector app.kubernetes.io/component=node"); len(strings.Fields(pods)) != n {
			return pods
		}
		for path, out := range map[string]any{"/status": &status, "/shards": &shards} {
			if err := d.index.Get(d.Context(), path, nil, out); err != nil {
				return err.Error()
			}
		}
		if c := status.Cluster; int(c.Members) != n || len(status.Problems) > 0 || status.CannotLose != "" {
			return fmt.Sprintf("%d members, problems %v, %s", c.Members, status.Problems, status.CannotLose)
		}
		return rig.Unbalanced(shards, n, 2)
	})
}

// startEngines registers engines whose scores are checked, and two that the proxy serves.
func (d *deployment) startEngines() {
	sockets := newSockets(d)
	for i := range 8 {
		e := newManualEngine(d, sockets, indexService, chatModel, i, func(e *manualEngine) { e.host, e.buffer = *kubeletHost, kubeletBuffer })
		d.engines = append(d.engines, &chatEngine{manualEngine: e, batches: 1 << 16})
	}
	for i := range 2 {
		engine, err := mockengine.NewServer(mockengine.Config{Host: *kubeletHost, Model: "served", BlockSize: blockTokens, Buffer: kubeletBuffer}, sockets)
		if err != nil {
			d.Fatal(err)
		}
		l, err := net.Listen("tcp", *kubeletHost+":0")
		if err != nil {
			d.Fatal(err)
		}
		var running sync.WaitGroup
		running.Go(func() { _ = http.Serve(l, engine) })
		running.Go(func() { _ = engine.Run(d.Context()) }) // a failure shows as failed chats
		d.Cleanup(func() { l.Close(); running.Wait(); engine.Close() })
		at := engine.Endpoint()
		if _, err := d.index.Register(d.Context(), client.Registration{Instance: api.ID(fmt.Sprint("served", i)), Model: "served", BlockSize: blockTokens,
			Registration: api.Registration{Endpoint: at.Publish, Replay: at.Replay, ServingURL: "http://" + l.Addr().String()}}); err != nil {
			d.Fatal(err)
		}
	}
}

func (d *deployment) incarnations() (all map[api.ID]uint64) {
	await(d, time.Minute, func() string {
		var workers []api.Worker
		if err := d.index.Get(d.Context(), "/workers", nil, &workers); err != nil {
			return err.Error()
		}
		all = map[api.ID]uint64{}
		for _, w := range workers {
			if all[w.Instance] = w.Listeners["0"].Stats().Lives; all[w.Instance] == 0 {
				return fmt.Sprintf("worker %s is not read", w.Instance)
			}
		}
		return ""
	})
	return all
}

// acknowledge records the batches that all owners have, and names an engine that has sent more.
func (d *deployment) acknowledge() (behind string) {
	var workers []api.Worker
	if err := d.index.Get(d.Context(), "/workers", nil, &workers); err != nil {
		return err.Error()
	}
	for _, e := range d.engines {
		for _, w := range workers {
			if seq := w.Listeners["0"].Stats().Acknowledged; string(w.Instance) == e.id && seq != nil {
				e.acked.Store(max(e.acked.Load(), int64(*seq)+1))
			}
		}
		if e.acked.Load() < e.sent.Load() {
			behind = "engine " + e.id + " is not acknowledged"
		}
	}
	return behind
}

func (d *deployment) startTraffic() (stop func()) {
	proxy, err := client.New(proxyService, 30*time.Second)
	if err != nil {
		d.Fatal(err)
	}
	chat := func() error {
		message := map[string]string{"role": "user", "content": fmt.Sprint(rand.Uint64(), " is a prompt of several blocks")}
		return proxy.Post(d.Context(), "/v1/chat/completions", map[string]any{"model": "served", "max_tokens": 1, "messages": []any{message}}, nil)
	}
	await(d, time.Minute, func() string {
		if err := chat(); err != nil {
			return err.Error()
		}
		return ""
	})
	ctx, cancel := context.WithCancel(d.Context())
	var running sync.WaitGroup
	every := func(pause time.Duration, do func()) {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(pause) {
				do()
			}
		})
	}
	every(kubeletBatchEvery, func() {
		for _, e := range d.engines {
			e.publish()
		}
	})
	every(time.Second, func() { d.acknowledge() })
	every(20*time.Millisecond, func() { d.query(rand.IntN(int(d.engines[0].sent.Load()) + 1)) })
	every(200*time.Millisecond, func() {
		d.chats.Add(1)
		if err := chat(); err != nil && ctx.Err() == nil {
			d.fail("chat: %v", err)
		}
	})
	stop = func() { cancel(); running.Wait() }
	d.Cleanup(stop)
	return stop
}

// query checks that each unmarked score of chat k is that of some moment since the acknowledged batch.
func (d *deployment) query(k int) {
	var acked []int
	for _, e := range d.engines {
		acked = append(acked, int(e.acked.Load()))
	}
	d.queries.Add(1)
	scores, err := d.index.Query(context.Background(), client.Query{Model: chatModel, Tokens: chat(k)})
	switch {
	case err != nil:
		d.fail("query: %v", err)
		return
	case scores.EventsLost.Ranks > 0:
		d.fail("workers were cleared: %v", scores.EventsLost.Instances)
	case !scores.Complete():
		d.marked.Add(1)
		return
	}
	for i, e := range d.engines {
		right := map[int]bool{}
		for n := acked[i]; n <= int(e.sent.Load()); n++ {
			right[chatScore(k, n)] = true
		}
		if got := int(scores.Instances[e.id].Longest) / blockTokens; !right[got] {
			d.fail("chat %d: engine %s scores %d blocks, want one of %v", k, e.id, got, right)
		} else if len(right) == 1 {
			d.exact.Add(1)
		}
	}
}
