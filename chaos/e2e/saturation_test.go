package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// startSmallEngine returns the URL of an engine of model m that streams four completions at once, for a second each.
func startSmallEngine(t *testing.T) string {
	slots := make(chan struct{}, 4)
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Path != "/v1/completions" {
			fmt.Fprint(w, `{"data":[{"id":"m"}]}`)
			return
		}
		slots <- struct{}{}
		defer func() { <-slots }()
		w.Header().Set("Content-Type", "text/event-stream")
		for i := 0; i < 10 && r.Context().Err() == nil; i++ {
			fmt.Fprint(w, `data: {"choices":[{"text":"a"}]}`+"\n\n")
			w.(http.Flusher).Flush()
			time.Sleep(100 * time.Millisecond)
		}
	}))
	t.Cleanup(engine.Close)
	return engine.URL
}

// A batch job waits for many seconds in both phases. Only in the second does it hold up ordinary requests.
func TestSaturationAlertIgnoresAFlexBatch(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 0)
	node := c.start("n1").url
	engine := startSmallEngine(t)
	newManualEngine(t, newSockets(t), node, "m", 1, func(e *manualEngine) { e.serving = engine })
	at, err := rig.FreeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	proxy := "http://" + at[0]
	log := filepath.Join(c.dir, "access.log")
	p, err := (&rig.Launcher{Command: []string{c.bin}, Dir: c.dir}).Run("proxy", "proxy", "--server", node, "--listen", at[0], "--access-log", log)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Stop()
	if err := p.AwaitHTTP(t.Context(), proxy+"/ready"); err != nil {
		t.Fatal(err)
	}
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, stopClients := context.WithCancel(t.Context())
	defer stopClients()
	keepSending := func(concurrency int, tier string) {
		for i := range concurrency {
			body := fmt.Sprintf(`{"model":"m","stream":true,"service_tier":%q,"prompt":[%d,2,3]}`, tier, i)
			clients.Go(func() {
				for ctx.Err() == nil {
					_, _, _ = routingtest.Send(ctx, proxy, "POST /v1/completions", body, "Authorization", "Bearer sk-secret")
					time.Sleep(100 * time.Millisecond)
				}
			})
			time.Sleep(50 * time.Millisecond) // the proxy sends a burst to the engine until that proves full
		}
	}

	keepSending(1, "auto")
	keepSending(80, "flex")
	var routing api.Routing
	await(t, 2*time.Minute, func() string {
		routing = api.Routing{}
		call(t, "GET", node+"/routing", nil, &routing)
		slowBatch := func(q api.Queue) bool { return q.Priority == api.PriorityLow && q.Waiting > 0 && q.MeanMs > 6000 }
		if len(routing.Queues) != 2 || !slices.ContainsFunc(routing.Queues, slowBatch) {
			time.Sleep(200 * time.Millisecond)
			return fmt.Sprintf("the batch does not wait beside the chat: %+v", routing.Queues)
		}
		return ""
	})
	if routing.Saturated != nil || alertCondition(t, "KVClusterModelSaturated", node)() {
		t.Errorf("the model is saturated by %+v", routing.Queues)
	}
	if metricAt(t, proxy, "kvcluster_proxy_queue_waiting", `priority="low"`) == 0 {
		t.Error("the proxy's metrics show no waiting batch")
	}

	fired := expectAlerts(t, []string{node}, "KVClusterModelSaturated")
	keepSending(80, "auto")
	fired()
	awaitProblem(t, node, "model_saturated")

	_, metrics := call(t, "GET", proxy+"/metrics", nil, nil)
	_, reported := call(t, "GET", node+"/routing", nil, nil)
	lines, err := os.ReadFile(log)
	for _, text := range []string{metrics, reported, string(lines)} {
		if err != nil || strings.Contains(text, "sk-secret") || !strings.Contains(text, routing.Queues[0].Tenant) {
			t.Errorf("want the tenant %q and not its key in %.2000s: %v", routing.Queues[0].Tenant, text, err)
		}
	}
}
