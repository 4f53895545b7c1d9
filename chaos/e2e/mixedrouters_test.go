package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// stalledTokens is the length of a prompt that engines never finish. Its load outweighs any cached prompt here.
const stalledTokens = 50_000

// mixedRouters is a node, and a proxy and a picker of both releases that share their load.
type mixedRouters struct {
	*testing.T
	index   *client.Client
	fleet   *pacedfleet.Fleet
	routers map[string]*driver.Router
	stalled chan int // the worker that has received a prompt of stalledTokens
}

// The routers keep running while the node is upgraded and rolled back.
func TestRoutersOfTwoReleases(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	from := previousRelease
	c := startCluster(t, 0)
	current, old := c.bin, from.binary(t)
	if old == "" {
		t.Logf("this checkout lacks commit %s, so the current build stands in for it", from.commit)
		old = current
	}
	m := &mixedRouters{T: t, routers: map[string]*driver.Router{}, stalled: make(chan int, 1)}
	at, err := rig.FreeAddresses(5)
	m.must(err)
	node, metrics := at[0], at[1:]
	c.bin = old
	c.start("n1", "--listen", node)
	m.index, err = client.New(node, time.Minute)
	m.must(err)
	defer m.index.Close()
	m.fleet, err = pacedfleet.Open(t.Context(), pacedfleet.Config{Workers: 3, PromptBlocks: 32, Capacity: 1024})
	m.must(err)
	defer m.fleet.Close()
	m.register(0)
	m.register(1)
	for release, bin := range map[string]string{"old": old, "new": current} {
		for _, kind := range []driver.RouterKind{driver.Proxy, driver.Picker} {
			r, err := driver.LaunchRouter(t.Context(), &rig.Launcher{Command: []string{bin}, Dir: c.dir}, kind, node, metrics[len(m.routers)],
				"--index-timeout", "10s", "--probe-timeout", "10s", // a busy machine must not skip the query
				"--refresh", "100ms", "--load-peers", strings.Join(metrics, ","))
			m.must(err)
			defer r.Close()
			m.routers[fmt.Sprint(release, " ", kind)] = r
		}
	}
	m.followsCaches(0, 1)
	m.sharesLoad("old proxy", "new proxy", "new picker")
	m.sharesLoad("new proxy", "old proxy", "old picker")

	for i, bin := range []string{current, old} {
		c.kill("n1")
		c.bin = bin
		c.start("n1", "--listen", node, "--max-protocol", fmt.Sprint(from.protocol)) // that keeps the way back open
		// A new worker shows that the routers have read this node's list.
		m.register(2)
		m.followsCaches(2)
		_, err = m.index.Drain(t.Context(), pacedfleet.ID(2), api.ByOperator)
		m.must(err)
		for name := range m.routers {
			m.awaitRoute(name, 2, false)
		}
		if i == 0 {
			m.must(m.index.Unregister(t.Context(), pacedfleet.ID(2), pacedfleet.Model))
		}
	}
}

func (m *mixedRouters) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *mixedRouters) register(worker int) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if size, _ := io.Copy(io.Discard, r.Body); size < 2*stalledTokens {
			pacedfleet.ServeEngine(w, r)
			return
		}
		m.stalled <- worker
		<-r.Context().Done()
	}))
	m.Cleanup(engine.Close)
	r := m.fleet.Registration(worker)
	r.ServingURL = engine.URL
	await(m.T, time.Minute, func() string {
		if _, err := m.index.Register(m.Context(), r); err != nil || !m.fleet.Subscribed(worker) {
			return fmt.Sprintf("worker %s has no subscriber: %v", r.Instance, err)
		}
		return ""
	})
}

// awaitRoute waits until a router sends a worker's prompt to that worker, or to another, with the
// right prediction. Each try has a new prompt, because routers remember those that they have routed.
func (m *mixedRouters) awaitRoute(router string, holder int, toHolder bool) {
	m.Helper()
	await(m.T, time.Minute, func() string {
		m.fleet.Announce(holder) // a restarted node has lost it
		m.fleet.Prefill(holder)
		p := m.fleet.Newest(holder)
		for deadline := time.Now().Add(2 * time.Second); ; time.Sleep(5 * time.Millisecond) {
			scores, err := m.index.Query(m.Context(), client.Query{Model: pacedfleet.Model, Tokens: p.Tokens})
			if err == nil && scores.Instances[string(p.Worker)].GPU == uint64(p.Cached) {
				break
			}
			if time.Now().After(deadline) {
				return fmt.Sprintf("the node does not credit worker %s: %+v, %v", p.Worker, scores, err)
			}
		}
		got, err := m.routers[router].Complete(m.Context(), driver.CompletionBody(append(p.Tokens, 1))) // the last token is never cached
		if err != nil || got.Basis != "cache" || (got.Worker == string(p.Worker)) != toHolder || (got.Predicted == p.Cached) != toHolder {
			return fmt.Sprintf("the %s routes a prompt of which worker %s holds %d tokens as %+v: %v", router, p.Worker, p.Cached, got, err)
		}
		return ""
	})
}

func (m *mixedRouters) followsCaches(workers ...int) {
	m.Helper()
	for name := range m.routers {
		for _, worker := range workers {
			m.awaitRoute(name, worker, true)
		}
	}
}

// sharesLoad checks that peers avoid a worker for as long as a request of the sender occupies it.
func (m *mixedRouters) sharesLoad(sender string, peers ...string) {
	m.Helper()
	ctx, cancel := context.WithCancel(m.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		// A stream counts until its first token. Any other prefill is taken to end after a few seconds.
		fields := driver.CompletionBody(slices.Repeat([]uint32{1}, stalledTokens))[1:]
		_, err := m.routers[sender].Complete(ctx, append([]byte(`{"stream":true,`), fields...))
		ended <- err
	}()
	var busy int
	select {
	case busy = <-m.stalled:
	case err := <-ended:
		m.Fatalf("the %s did not forward a long prompt: %v", sender, err)
	}
	for _, peer := range peers {
		m.awaitRoute(peer, busy, false)
	}
	cancel()
	for _, peer := range peers {
		m.awaitRoute(peer, busy, true)
	}
}
