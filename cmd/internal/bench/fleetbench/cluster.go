package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
)

const (
	fleetNodes, fleetReplicas = 3, 2
	// maxNodes includes the node that joins.
	maxNodes = fleetNodes + 1
)

// cluster has the node processes of one run, with default settings.
type cluster struct {
	launcher *rig.Launcher
	// listen and pprof have the addresses by node. They stay the same after a restart.
	listen, pprof []string

	mu      sync.Mutex
	healthy []*harness.Node                 // started, and neither killed nor stopping
	cpu     map[*harness.Node]time.Duration // of all processes, as last read
}

func newCluster(program, dir string) (*cluster, error) {
	at, err := rig.FreeAddresses(2 * maxNodes)
	if err != nil {
		return nil, err
	}
	return &cluster{
		launcher: &rig.Launcher{Command: []string{program}, Dir: dir},
		listen:   at[:maxNodes],
		pprof:    at[maxNodes:],
		cpu:      map[*harness.Node]time.Duration{},
	}, nil
}

// start starts the first nodes, and waits until they have divided the partitions.
func (c *cluster) start(ctx context.Context) error {
	for i := range fleetNodes {
		if err := c.startNode(ctx, i); err != nil {
			return err
		}
	}
	return harness.Settled(ctx, c.nodes(), fleetReplicas, time.Second)
}

func (c *cluster) startNode(ctx context.Context, i int) error {
	n, err := harness.StartNode(ctx, c.launcher, i, fleetTimeout, "--listen", c.listen[i], "--pprof", c.pprof[i])
	if err != nil {
		return err
	}
	n.Pprof = c.pprof[i]
	c.mu.Lock()
	defer c.mu.Unlock()
	c.healthy = append(c.healthy, n)
	c.cpu[n] = 0
	return nil
}

// servers returns the value of --server.
func (c *cluster) servers() string { return strings.Join(c.listen[:fleetNodes], ",") }

// nodes returns the healthy nodes.
func (c *cluster) nodes() []*harness.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.healthy)
}

// retire announces the end of a node, and returns its index.
func (c *cluster) retire(n *harness.Node) int {
	c.cpuTime()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.healthy = slices.DeleteFunc(c.healthy, func(other *harness.Node) bool { return other == n })
	return slices.Index(c.pprof, n.Pprof)
}

// failure returns an error if a healthy node has exited.
func (c *cluster) failure() (err error) {
	for _, n := range c.nodes() {
		err = errors.Join(err, n.Alive())
	}
	return err
}

// cpuTime returns the sum over all nodes. One that has ended counts as it was last read.
func (c *cluster) cpuTime() (sum time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n := range c.cpu {
		if n.Running() {
			if used, err := n.CPU(); err == nil {
				c.cpu[n] = used
			}
		}
		sum += c.cpu[n]
	}
	return sum
}

// reading is the nodes' CPU time at one moment.
type reading struct {
	at  time.Time
	cpu time.Duration
}

func (c *cluster) read() reading { return reading{at: time.Now(), cpu: c.cpuTime()} }

// since returns the wall and CPU seconds after an earlier reading.
func (r reading) since(earlier reading) (wall, cpu float64) {
	return r.at.Sub(earlier.at).Seconds(), (r.cpu - earlier.cpu).Seconds()
}

// close kills the nodes, because a large index takes long to drain and save.
func (c *cluster) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n := range c.cpu {
		n.Kill()
		n.HTTP.Close()
	}
}

func nodeName(i int) string { return fmt.Sprint("n", i+1) }
