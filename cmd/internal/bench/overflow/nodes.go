package overflow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/router/api"
)

const replicas = 2 // the default

// node is one process, with the figures that save has read.
type node struct {
	*harness.Node
	peak, cleared float64
	cpu           time.Duration
}

func (n *node) status(ctx context.Context) (s api.Status, err error) {
	err = n.HTTP.Get(ctx, "/status", nil, &s)
	return s, err
}

// counter returns the sum of a metric over its labels.
func (n *node) counter(ctx context.Context, metric string) (sum float64, err error) {
	missing := fmt.Errorf("%s has no metric %s", n.Name, metric)
	err = n.Metrics(ctx, func(name, _ string, v float64) {
		if name == metric {
			sum, missing = sum+v, nil
		}
	})
	if err != nil {
		return 0, err
	}
	return sum, missing
}

func (n *node) dropped(ctx context.Context) (float64, error) {
	return n.counter(ctx, "kvcluster_ingest_shed_blocks_total")
}

// save reads the node's figures, and writes its view beside its log.
func (n *node) save(ctx context.Context, dir string) (err error) {
	n.peak = n.Memory("VmHWM")
	if n.cpu, err = n.CPU(); err != nil {
		return err
	}
	n.cleared, err = n.counter(ctx, "kvcluster_ingest_rank_losses_total")
	for _, route := range []string{"status", "workers", "metrics"} {
		var body []byte
		err = errors.Join(err, n.HTTP.Get(ctx, "/"+route, nil, &body))
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, n.Name+"."+route), body, 0o644))
	}
	return err
}

func (t *trial) serving() []*node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.nodes)
}

func (t *trial) cgroup() rig.MockCgroup { return rig.MockCgroup(filepath.Join(t.Dir, "cgroup")) }

func (t *trial) setBudget(bytes int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Budget = bytes
	return t.cgroup().SetMemory(bytes)
}

func (t *trial) startNodes(n int) error {
	t.launcher = rig.Launcher{Command: []string{t.Binary}, Dir: t.Dir}
	if t.Budget > 0 {
		t.launcher.Command = t.cgroup().Command(t.Binary)
		if err := t.setBudget(t.Budget); err != nil {
			return err
		}
	}
	for i := range n {
		if err := t.startNode(i); err != nil {
			return err
		}
	}
	return t.awaitBalance()
}

// startNode puts node i into service once it is ready.
func (t *trial) startNode(i int) error {
	pprof, err := rig.FreeAddresses(1)
	if err != nil {
		return err
	}
	// A query that waits for a core must not look like a loss of blocks.
	flags := []string{"--pprof", pprof[0], "--query-deadline=2s"}
	if t.IndexLimit > 0 {
		flags = append(flags, fmt.Sprint("--memory-limit=", t.IndexLimit))
	}
	process, err := harness.StartNode(t.ctx, &t.launcher, i, time.Minute, append(flags, t.NodeFlags...)...)
	if err != nil {
		return err
	}
	n := &node{Node: process}
	err = n.AwaitHTTP(t.ctx, n.URL+"/ready")
	t.mu.Lock()
	t.all, t.nodes = append(t.all, n), append(t.nodes, n)
	t.mu.Unlock()
	if err != nil {
		return err
	}
	t.logf("%s is ready at %s, with pprof at %s", n.Name, n.URL, pprof[0])
	t.watching.Go(func() { t.watch(n) })
	return nil
}

func (t *trial) awaitBalance() error {
	var nodes []*harness.Node
	for _, n := range t.serving() {
		nodes = append(nodes, n.Node)
	}
	return t.await("all replicas to be in sync", func() error { return harness.Balanced(t.ctx, nodes, replicas) })
}

// kill takes the i-th node in service out of it.
func (t *trial) kill(i int) error {
	t.mu.Lock()
	victim := t.nodes[i]
	t.nodes = slices.Delete(t.nodes, i, i+1)
	t.mu.Unlock()
	err := victim.save(t.ctx, t.Dir)
	t.logf("killing %s", victim.Name)
	victim.Kill()
	return err
}

// restartAll restarts one node after another, each once all replicas are in sync.
func (t *trial) restartAll() error {
	for i, n := range t.serving() {
		t.mu.Lock()
		t.nodes = t.nodes[1:]
		t.mu.Unlock()
		seed, err := rig.GossipAddress(filepath.Join(t.Dir, t.serving()[0].Name))
		if err := errors.Join(err, n.save(t.ctx, t.Dir)); err != nil {
			return err
		}
		t.launcher.Seed = seed
		t.logf("stopping %s", n.Name)
		if err := errors.Join(n.Signal(syscall.SIGTERM), n.Wait(t.Timeout)); err != nil {
			return fmt.Errorf("stop %s: %w", n.Name, err)
		}
		t.logf("starting %s", n.Name)
		if err := t.startNode(i); err != nil {
			return err
		}
		if err := t.awaitBalance(); err != nil {
			return err
		}
	}
	return nil
}
