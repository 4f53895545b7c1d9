package runner

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// serveFlags returns the flags that every node needs. The caches are small, and the nodes
// share their cores with other clusters.
func serveFlags() []string {
	return []string{"--stripe-from=100", "--query-deadline=" + check.QueryDeadline.String()}
}

// trafficConfig describes the traffic of one cluster.
type trafficConfig struct {
	Name  string
	Seed  uint64
	Host  string // the address that engines bind
	Token string // with the admin role
	TLS   *tls.Config
	// SilentReplay makes the replay endpoints with short buffers silent from the start.
	SilentReplay bool
}

// trafficNode is a member of the cluster.
type trafficNode struct {
	Name, URL string
	PID       int    // 0 while the node is down
	Log       string // path of its output
}

// traffic runs mock engines and clients against a cluster, and records a history.
type traffic struct {
	cfg     trafficConfig
	began   time.Time
	ctx     context.Context // ends at Stop
	cancel  context.CancelFunc
	tasks   sync.WaitGroup
	network *zmq.Network
	prompts []prompt
	spare   *mockengine.Server
	spares  spareWorkers
	// settling suspends registrations, because a new rank is briefly out of sync.
	settling atomic.Bool

	mu         sync.Mutex
	h          *check.History // Workers and Prompts are constant after Start
	truth      *check.Truth
	engines    []*engine
	lastServed int
	members    []trafficNode
	targets    []*target
	logs       []string
}

const startTimeout = 2 * time.Minute

// startTraffic registers the engines and starts the clients. It returns when the system prompt's
// partition is striped and all scores are exact. The history begins there.
func startTraffic(ctx context.Context, cfg trafficConfig, nodes []trafficNode) (*traffic, error) {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		return nil, err
	}
	t := &traffic{cfg: cfg, began: time.Now(), network: network, prompts: newPrompts(), h: &check.History{Name: cfg.Name, Seed: cfg.Seed}}
	t.ctx, t.cancel = context.WithCancel(ctx)
	for _, p := range t.prompts {
		t.h.Prompts = append(t.h.Prompts, p.blocks)
	}
	if err := t.start(nodes); err != nil {
		t.Stop()
		return nil, fmt.Errorf("start the traffic: %w", err)
	}
	return t, nil
}

func (t *traffic) start(nodes []trafficNode) error {
	ctx, cancel := context.WithTimeout(t.ctx, startTimeout)
	defer cancel()
	if err := t.openEngines(); err != nil {
		return err
	}
	t.truth = check.NewTruth(t.h)
	t.tasks.Go(t.measureStalls)
	t.SetNodes(nodes)
	running := t.running()
	if len(running) == 0 {
		return errors.New("no node is running")
	}
	for i, e := range t.engines {
		r := registration(t.h.Workers[i].Name, model, e.Server)
		if e.relay != nil {
			r.Replay = e.relay.endpoint()
		}
		if e.dynamo != nil {
			r.Registration = e.dynamo.Registration(r.Endpoint, e.recovery)
		}
		err := pollUntilDone(ctx, func() error {
			_, err := running[0].client.Register(ctx, r)
			return err
		})
		if err != nil {
			return err
		}
	}
	for range spares {
		t.churn(t.ctx, running[0])
	}
	t.tasks.Go(func() { t.serveRequests(t.ctx) })
	// A replay from the first batch would hide a loss. That batch is dropped once all streams are live.
	if err := pollUntilDone(ctx, func() error { return t.calm(0) }); err != nil {
		return err
	}
	t.OutrunReplay(ctx)
	t.repeat(t.ctx, registerEvery, t.anyNode(1, func(n *target) {
		if !t.settling.Load() {
			t.churn(t.ctx, n)
		}
	}))
	// Nodes fail during faults. A failed listing is simply not recorded.
	t.repeat(t.ctx, listEvery, t.anyNode(2, func(n *target) { _ = t.list(t.ctx, n, false) }))
	t.settling.Store(true)
	defer t.settling.Store(false)
	return pollUntilDone(ctx, func() error { return t.takeBaseline(ctx) })
}

// takeBaseline ends the warm-up, whose responses are not checked.
func (t *traffic) takeBaseline(ctx context.Context) error {
	if err := t.calm(0); err != nil {
		return err
	}
	var striped bool
	if t.record(func() { striped = t.h.Statuses[len(t.h.Statuses)-1].Striped }); !striped {
		return errors.New("the system prompt's partition is not striped; start the nodes with traffic.ServeFlags")
	}
	usage, err := t.audit(ctx)
	if err == nil {
		t.record(func() { t.h.Usage, t.h.Responses = []check.Usage{usage}, nil })
	}
	return err
}

// Now returns the time on the history's clock.
func (t *traffic) Now() time.Duration { return time.Since(t.began) }

// SetNodes replaces the list of members. Clients ask every node that has a PID.
func (t *traffic) SetNodes(nodes []trafficNode) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.members = slices.Clone(nodes)
	t.targets = slices.DeleteFunc(t.targets, func(n *target) bool {
		gone := !slices.Contains(nodes, n.trafficNode)
		if gone {
			n.stop()
			n.client.Close()
		}
		return gone
	})
	for _, node := range nodes {
		if node.Log != "" && !slices.Contains(t.logs, node.Log) {
			t.logs = append(t.logs, node.Log)
		}
		if node.PID == 0 || slices.ContainsFunc(t.targets, func(n *target) bool { return n.trafficNode == node }) {
			continue
		}
		c, err := client.NewWithOptions(node.URL, client.Options{Timeout: clientTimeout, TLS: t.cfg.TLS, Token: func() string { return t.cfg.Token }})
		if err != nil {
			t.h.Errors = append(t.h.Errors, err.Error())
			continue
		}
		ctx, stop := context.WithCancel(t.ctx)
		n := &target{trafficNode: node, client: c, stop: stop}
		t.targets = append(t.targets, n)
		t.watch(ctx, n)
	}
}

func (t *traffic) running() (nodes []*target) {
	t.record(func() { nodes = slices.Clone(t.targets) })
	return nodes
}

var crashLine = regexp.MustCompile(`(?m)^(panic: |fatal error: |WARNING: DATA RACE|.*\bpanic serving ).*`)

// Stop ends the engines and clients, scans the nodes' logs and returns the history.
func (t *traffic) Stop() *check.History {
	t.cancel()
	t.tasks.Wait()
	t.SetNodes(nil)
	t.h.Duration = t.Now()
	if err := t.closeEngines(); err != nil {
		t.h.Errors = append(t.h.Errors, err.Error())
	}
	for _, path := range t.logs {
		text, err := os.ReadFile(path)
		if err != nil {
			t.h.Errors = append(t.h.Errors, err.Error())
		}
		for _, line := range crashLine.FindAll(text, 10) {
			t.h.Crashes = append(t.h.Crashes, fmt.Sprintf("%s: %s", path, line))
		}
	}
	return t.h
}

// record runs fn under the lock that guards the history.
func (t *traffic) record(fn func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fn()
}

func (t *traffic) repeat(ctx context.Context, period time.Duration, fn func()) {
	t.tasks.Go(func() { every(ctx, period, fn) })
}

// every calls fn at once and then periodically. Missed periods are not made up for.
func every(ctx context.Context, period time.Duration, fn func()) {
	for ctx.Err() == nil {
		began := time.Now()
		fn()
		transport.Sleep(ctx, period-time.Since(began))
	}
}
