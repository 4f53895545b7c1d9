package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// world is a set of nodes on an in-memory network, in virtual time. The test goroutine owns it.
type world struct {
	t     *testing.T
	net   *memoryNetwork
	nodes map[string]*node // running nodes, by name
	all   []*node          // every node that was started, for cleanup
	boot  uint64           // the latest boot ID
}

type node struct {
	*Gossip
	name, addr string
	stop       context.CancelFunc
	done       chan error
	log        *logBuffer
}

// logBuffer collects a node's log. It is safe for concurrent use.
type logBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

func newWorld(t *testing.T) *world {
	return &world{t: t, net: newMemoryNetwork(1), nodes: map[string]*node{}}
}

// inWorld runs fn in virtual time and then stops all nodes.
func inWorld(t *testing.T, fn func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer func() { // after a failed test too
			for _, n := range w.all {
				w.end(n)
			}
			time.Sleep(10 * time.Second) // memberlist's last probes and timers
		}()
		fn(t, w)
	})
}

func addrOf(i int) string { return fmt.Sprintf("10.0.0.%d:7946", i) }

// config returns the configuration of node i, with a new boot ID.
func (w *world) config(i int) Config {
	w.boot++
	return Config{
		Meta: Meta{Name: fmt.Sprintf("n%d", i), ServerID: fmt.Sprintf("server-%d", i), ClusterID: "c1", Boot: w.boot,
			Raft: fmt.Sprintf("10.0.0.%d:1", i), Link: fmt.Sprintf("10.0.0.%d:2", i), HTTP: fmt.Sprintf("10.0.0.%d:3", i), Protocol: 1},
	}
}

// tryStart starts a node at an address, without joining or adding it to w.nodes.
func (w *world) tryStart(cfg Config, addr string) (*node, error) {
	w.net.Resume(addr)
	tr, err := w.net.Transport(addr)
	if err != nil {
		return nil, err
	}
	n := &node{name: cfg.Meta.Name, addr: addr, log: &logBuffer{}, done: make(chan error, 1)}
	cfg.Transport = tr
	cfg.Logger = slog.New(slog.NewTextHandler(n.log, nil))
	if n.Gossip, err = New(cfg); err != nil {
		return nil, err
	}
	if err := n.Start(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.stop = cancel
	go func() { n.done <- n.Run(ctx) }()
	w.all = append(w.all, n)
	return n, nil
}

// start starts node i and joins the seeds.
func (w *world) start(i int, seeds ...string) *node {
	w.t.Helper()
	return w.startConfig(w.config(i), addrOf(i), seeds...)
}

func (w *world) startConfig(cfg Config, addr string, seeds ...string) *node {
	w.t.Helper()
	n, err := w.tryStart(cfg, addr)
	if err != nil {
		w.t.Fatal(err)
	}
	w.nodes[n.name] = n
	if len(seeds) > 0 {
		if err := n.Join(w.t.Context(), seeds); err != nil {
			w.t.Fatalf("%s joins: %v", n.name, err)
		}
	}
	return n
}

// cluster starts n nodes that know each other.
func (w *world) cluster(n int) {
	w.t.Helper()
	for i := 1; i <= n; i++ {
		if i == 1 {
			w.start(i)
		} else {
			w.start(i, addrOf(1))
		}
	}
	w.await("all see all", 5*time.Second, func() bool { return w.allSee(n) })
}

func (w *world) allSee(n int) bool {
	for _, node := range w.nodes {
		if node.alive() != n {
			return false
		}
	}
	return true
}

func (n *node) alive() (count int) {
	for _, p := range n.Peers() {
		if p.Alive {
			count++
		}
	}
	return count
}

// peer returns the peer with a name, preferring a live one.
func (n *node) peer(name string) (found Peer) {
	for _, p := range n.Peers() {
		if p.Name == name && (p.Alive || found.Name == "") {
			found = p
		}
	}
	return found
}

// stop simulates a machine failure: the node ends, and its address stops responding.
func (w *world) stop(name string) {
	w.t.Helper()
	w.net.Pause(w.nodes[name].addr)
	w.kill(name)
}

// kill simulates a process exit: the node ends, and connections to its address are refused.
func (w *world) kill(name string) {
	w.t.Helper()
	w.end(w.nodes[name])
	delete(w.nodes, name)
}

func (w *world) end(n *node) {
	if n.stop == nil {
		return
	}
	n.stop()
	n.stop = nil
	if err := <-n.done; !errors.Is(err, context.Canceled) {
		w.t.Errorf("%s: Run: %v", n.name, err)
	}
}

// await advances virtual time until ok returns true, and returns the elapsed time.
func (w *world) await(what string, limit time.Duration, ok func() bool) time.Duration {
	w.t.Helper()
	begin := time.Now()
	for !ok() {
		if time.Since(begin) > limit {
			var seen strings.Builder
			for name, n := range w.nodes {
				fmt.Fprintf(&seen, "\n%s at %s sees", name, n.addr)
				for _, p := range n.Peers() {
					fmt.Fprintf(&seen, " %s@%s(%x):%v", p.Name, p.Address, p.Boot, p.Alive)
				}
			}
			w.t.Fatalf("not within %v: %s%s", limit, what, seen.String())
		}
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(begin)
}
