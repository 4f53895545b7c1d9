// Package limited runs nodes with limited network cards or CPU under a paced fleet, and records a timeline of
// their load and of the quality of their scores. It uses only the nodes' flags and HTTP API, so it can
// run any release since 0.4. The calling process must be a hub (rig.RunHub), whose exit ends everything.
package limited

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/routerload"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	httpPort     = ":8090"
	pprofAddress = "127.0.0.1:6060"
	queryTimeout = 3 * time.Second
	setupTimeout = 2 * time.Minute
)

// Config describes a cluster and its fleet.
type Config struct {
	Binary, Dir string
	NodeFlags   []string
	Hosts       int
	CardMbit    float64 // of every host, in each direction; 0 = unlimited

	Threads int            // GOMAXPROCS with Apart; 0 = 1
	Cgroups []rig.CPUQuota // one for each host, or none

	Apart bool // the nodes share one core, and everything else the others
	Disks bool // enables HangDisk
	Proxy bool // enables Load.Requests

	Workers, PageSize int
	PromptTokens      int  // the mean; 0 = defaultPromptTokens
	Decodes           int  // batches of one block after each prompt
	OwnFirstBlocks    bool // prompts do not begin with the system prompt
	Replay            bool
	Seed              uint64
}

// Cluster is the nodes, the fleet and the clients. One goroutine calls its methods.
type Cluster struct {
	Config
	Timeline Timeline

	ctx        context.Context
	out        io.Writer
	nodes      []*node
	onNodeCore []string // the command that starts a node with Config.Apart
	cpuShare   float64  // 0 = unlimited
	traffic    *traffic
	proxy      *routerload.Router // nil without Config.Proxy
	events     []string           // since the last sample
	counted    counters           // at the last sample

	mu sync.Mutex // guards each node's observed
}

// node is one host and its latest process.
type node struct {
	host    rig.Host
	name    string
	queries *client.Client // through the card
	inside  *http.Client   // bypasses the card

	process      *rig.Process // nil while the node is down
	stopWatching func()
	unthrottle   func()
	observed     observed
	leaving      bool // its process exits by itself
}

// Open starts the first nodes and registers the fleet. It returns when every worker is credited with the system
// prompt. The load is then zero. The timeline is printed to out.
func Open(ctx context.Context, cfg Config, nodes int, out io.Writer) (c *Cluster, err error) {
	rig.ClearSettings()
	if err := rig.CreateHosts(cfg.Hosts); err != nil {
		return nil, err
	}
	if cfg.Disks {
		if err := rig.InterceptSyncs(); err != nil {
			return nil, err
		}
	}
	c = &Cluster{Config: cfg, ctx: ctx, out: out}
	if cfg.Apart {
		if c.onNodeCore, err = reserveCore(); err != nil {
			return nil, err
		}
	}
	for h := rig.Host(1); int(h) <= cfg.Hosts; h++ {
		n := &node{host: h, name: fmt.Sprint("n", h), unthrottle: func() {}}
		n.inside = &http.Client{Transport: &http.Transport{DialContext: h.Dial, DisableCompression: true}}
		n.queries, err = client.New(h.IP(), queryTimeout)
		if err == nil && cfg.CardMbit > 0 {
			err = h.LimitCard(cfg.CardMbit * 1e6)
		}
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, n)
	}
	for i := range nodes {
		err := c.Start(i)
		if err == nil && (i == 0 || i == nodes-1) {
			err = c.await("the cluster to form", c.Settled)
		}
		if err != nil {
			return nil, err
		}
	}
	if err := c.startTraffic(); err != nil {
		return nil, err
	}
	if cfg.Proxy {
		if err := c.startProxy(); err != nil {
			return nil, err
		}
	}
	c.counted, err = c.count()
	return c, err
}

// Start starts node i, counted from 0, with default settings. It joins a running node if there is one.
func (c *Cluster) Start(i int) error {
	n := c.nodes[i]
	// Go gives a container with a small CPU quota two threads.
	l := rig.Launcher{Command: n.host.Command(c.Binary).Args, Dir: c.Dir, Env: []string{"GOMAXPROCS=2"}}
	if c.Apart {
		l.Command = slices.Concat(c.onNodeCore, l.Command)
		l.Env = []string{fmt.Sprint("GOMAXPROCS=", max(1, c.Threads))}
	}
	if len(c.Cgroups) > 0 {
		l.Command = c.Cgroups[i].Command(l.Command...)
	}
	if others := c.running(); len(others) > 0 {
		l.Seed = others[0].host.IP()
	}
	flags := []string{"--host", n.host.IP(), "--listen", n.host.IP() + httpPort, "--data", "/run/" + n.name, "--pprof", pprofAddress}
	p, err := l.Begin(n.name, append(flags, c.NodeFlags...)...)
	if err != nil {
		return err
	}
	n.process = p.Process
	n.stopWatching = c.background(func(ctx context.Context) { c.watch(ctx, n) })
	c.throttle(n, c.cpuShare, (*rig.Process).Throttle)
	return nil
}

// Kill ends node i with SIGKILL.
func (c *Cluster) Kill(i int) {
	n := c.nodes[i]
	n.stopWatching()
	c.mu.Lock()
	n.observed = observed{}
	c.mu.Unlock()
	n.process.Kill()
	n.unthrottle()
	n.process = nil
}

// Stop shuts node i down as an orchestrator does: clients avoid it, and it then gets SIGTERM. The timeline continues
// until it has exited.
func (c *Cluster) Stop(i int) error {
	n := c.nodes[i]
	c.mu.Lock()
	n.leaving = true
	n.observed.avoided = true
	c.mu.Unlock()
	if err := errors.Join(c.Run(1), n.process.Signal(syscall.SIGTERM)); err != nil {
		return err
	}
	for began := time.Now(); n.process.Running(); {
		if time.Since(began) > setupTimeout {
			return fmt.Errorf("%s still runs %v after SIGTERM; see the logs in %s", n.name, setupTimeout, c.Dir)
		}
		if err := c.Run(1); err != nil {
			return err
		}
	}
	c.Kill(i)
	c.mu.Lock()
	n.leaving = false
	c.mu.Unlock()
	return nil
}

// LimitCPU holds every node, also those that start later, to a share of one core; 0 = unlimited.
func (c *Cluster) LimitCPU(share float64) {
	c.cpuShare = share
	for _, n := range c.running() {
		c.throttle(n, c.cpuShare, (*rig.Process).Throttle)
	}
}

func (c *Cluster) throttle(n *node, share float64, hold func(*rig.Process, context.Context, float64) int) {
	n.unthrottle()
	if share > 0 {
		n.unthrottle = c.background(func(ctx context.Context) { hold(n.process, ctx, share) })
	}
}

// background starts run, and returns a function that cancels it and waits for it.
func (c *Cluster) background(run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(c.ctx)
	var wg sync.WaitGroup
	wg.Go(func() { run(ctx) })
	return func() {
		cancel()
		wg.Wait()
	}
}

// Running returns the number of nodes that have a process.
func (c *Cluster) Running() int { return len(c.running()) }

func (c *Cluster) running() (out []*node) {
	for _, n := range c.nodes {
		if n.process != nil {
			out = append(out, n)
		}
	}
	return out
}

// addresses lists all nodes, as for --server.
func (c *Cluster) addresses() string {
	var list []string
	for _, n := range c.nodes {
		list = append(list, n.host.IP())
	}
	return strings.Join(list, ",")
}

// failure returns an error if the run was interrupted or a node has exited by itself.
func (c *Cluster) failure() error {
	for _, n := range c.running() {
		if err := n.process.Failure(); err != nil && !n.leaving {
			return err
		}
	}
	return c.ctx.Err()
}

// await polls until try succeeds.
func (c *Cluster) await(what string, try func() error) error {
	for began := time.Now(); c.failure() == nil; time.Sleep(100 * time.Millisecond) {
		err := try()
		if err == nil {
			return nil
		}
		if time.Since(began) > setupTimeout {
			return fmt.Errorf("waited %v for %s: %w; see the logs in %s", setupTimeout, what, err, c.Dir)
		}
	}
	return c.failure()
}
