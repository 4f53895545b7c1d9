package runner

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	clusterSize = 5
	// smallSize is for rolling-restart. Streams move to a returning node only if another node has
	// over 1.25 times its share, which the absence of one node in five does not cause.
	smallSize = 3
	hosts     = clusterSize + 2 // for a join, and for the aftermath of that join
	replicas  = 2
	// partitions suits the small caches. Resync time grows with it even if partitions are empty.
	partitions = 64

	httpPort   = 8090
	gossipPort = 7946
	raftPort   = 7947
	linkPort   = 7948

	requestTimeout = 10 * time.Second
	// stepLimit bounds each wait for a node to start, exit or report a problem.
	stepLimit = time.Minute
)

// node is one member. Its name and address follow from its host.
type node struct {
	*rig.Process // the latest process, which may have exited
	host         netlab.Host
	name, log    string
	disk         netlab.Disk
	cgroup       rig.MockCgroup
	api          *client.Client
	joins        bool // started with join instead of serve
}

// cluster is the set of members in the private network. One goroutine uses it.
type cluster struct {
	binary, dir string
	net         *netlab.Network
	setup       setup
	secrets     secrets
	nodes       []*node
	traffic     *traffic // nil until the cluster has formed
}

// startCluster bootstraps a cluster and starts its traffic.
func startCluster(ctx context.Context, s spec) (c *cluster, err error) {
	rig.ClearSettings()
	c = &cluster{binary: s.Binary, dir: s.Dir, setup: s.Units[0].setup()}
	if c.net, err = netlab.Create(hosts); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(slices.Concat(s.Units...), func(x step) bool { return x.Kind == hungDisk }) {
		if err := rig.InterceptSyncs(); err != nil {
			return nil, err
		}
	}
	if c.secrets, err = newSecrets("/run"); err != nil {
		return nil, err
	}
	for range s.Units[0].setup().nodes() {
		if _, err := c.add(); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(c.start(c.nodes...), c.awaitBalanced(ctx)); err != nil {
		return nil, err
	}
	cfg := trafficConfig{Name: s.Name, Seed: s.Seed, Host: netlab.Hub.IP(), Token: c.secrets.admin, TLS: c.secrets.tls}
	cfg.SilentReplay = s.Units[0].setup() == smallSilent
	c.traffic, err = startTraffic(ctx, cfg, c.describe())
	return c, err
}

// add creates a member with an empty disk on the first free host. It does not start it.
func (c *cluster) add() (n *node, err error) {
	n = &node{host: 1}
	for slices.Contains(hostsOf(c.nodes), n.host) {
		n.host++
	}
	n.name = fmt.Sprint("n", n.host)
	n.log = filepath.Join(c.dir, n.name+".log")
	if n.disk, err = c.net.NewDisk(n.name); err != nil {
		return nil, err
	}
	n.cgroup = rig.MockCgroup("/run/cgroup-" + n.name)
	if err := n.cgroup.SetMemory(0); err != nil {
		return nil, err
	}
	n.api, err = client.NewWithOptions(n.host.IP(), client.Options{
		Timeout: requestTimeout, TLS: c.secrets.tls, Token: func() string { return c.secrets.admin },
	})
	if err != nil {
		return nil, err
	}
	c.nodes = append(c.nodes, n)
	return n, nil
}

// forget drops a member that has left.
func (c *cluster) forget(n *node) {
	n.api.Close()
	c.nodes = c.except(n)
	c.announce()
}

// start starts processes with the default timeouts. It does not wait for readiness.
func (c *cluster) start(nodes ...*node) (err error) {
	defer c.announce()
	for _, n := range nodes {
		l := rig.Launcher{Command: n.cgroup.Command(n.host.Command(c.binary).Args...), Dir: c.dir, Env: []string{"GOMAXPROCS=1"}}
		seeds := c.nodes
		if n.joins {
			seeds = c.except(n) // join leaves the default ports to a seed on its own host
			l.Seed = seeds[0].host.IP()
		}
		var addresses []string
		for _, seed := range seeds {
			addresses = append(addresses, seed.host.IP())
		}
		n.api.Close()
		p, err := l.Begin(n.name, slices.Concat(c.secrets.flags, serveFlags(), []string{
			"--host", n.host.IP(), "--seeds", strings.Join(addresses, ","), "--data", string(n.disk),
			"--listen", fmt.Sprint(n.host.IP(), ":", httpPort), "--allow-engines", netlab.Subnet, "--lanes", "1",
			"--partitions", fmt.Sprint(partitions), "--zone=" + c.setup.zoneOf(n.host),
		})...)
		if err != nil {
			return err
		}
		n.Process = p.Process
	}
	return nil
}

// announce tells the traffic which members exist and run.
func (c *cluster) announce() {
	if c.traffic != nil {
		c.traffic.SetNodes(c.describe())
	}
}

func (c *cluster) describe() (out []trafficNode) {
	for _, n := range c.nodes {
		d := trafficNode{Name: n.name, URL: n.api.Base(), Log: n.log}
		if n.running() {
			d.PID = n.PID()
		}
		out = append(out, d)
	}
	return out
}

func (n *node) running() bool { return n.Process != nil && n.Running() }

// except returns the members other than nodes.
func (c *cluster) except(nodes ...*node) []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return slices.Contains(nodes, n) })
}

func hostsOf(nodes []*node) (out []netlab.Host) {
	for _, n := range nodes {
		out = append(out, n.host)
	}
	return out
}

func get[T any](ctx context.Context, n *node, path string) (out T, err error) {
	if err = n.api.Get(ctx, path, nil, &out); err != nil {
		err = fmt.Errorf("GET %s at %s: %w", path, n.name, err)
	}
	return out, err
}

// awaitBalanced waits until every member is ready and sees a settled shard map.
func (c *cluster) awaitBalanced(ctx context.Context) error {
	for _, n := range c.nodes {
		if err := n.awaitReady(ctx); err != nil {
			return err
		}
		err := poll(ctx, 250*time.Millisecond, func() error {
			shards, err := get[api.Shards](ctx, n, "/shards")
			if what := rig.Unbalanced(shards, len(c.nodes), replicas); err == nil && what != "" {
				return fmt.Errorf("%s: %s", n.name, what)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (n *node) awaitReady(ctx context.Context) error {
	return poll(ctx, 100*time.Millisecond, func() error {
		if !n.running() {
			return final{fmt.Errorf("%s is not running: %s", n.name, rig.LastLines(n.log, 3))}
		}
		_, err := get[api.Readiness](ctx, n, "/ready")
		return err
	})
}

// final is an error that ends poll immediately.
type final struct{ error }

// poll calls try until it succeeds, for at most stepLimit.
func poll(ctx context.Context, interval time.Duration, try func() error) error {
	for deadline := time.Now().Add(stepLimit); ; {
		err := try()
		if err == nil || errors.As(err, new(final)) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("after %v: %w", stepLimit, err)
		}
		if err := transport.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}
