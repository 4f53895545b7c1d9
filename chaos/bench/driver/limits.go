package driver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

// Limits gives each node a network namespace of its own, with a tmpfs for its data. The calling process must be a hub
// (rig.RunHub), whose exit ends everything. Engines must listen on rig.Hub.IP().
type Limits struct {
	Hosts    int            // the most nodes
	CardMbit float64        // of every host, in each direction; 0 = unlimited
	Cgroups  []rig.CPUQuota // one for each host, or none
	Apart    bool           // the nodes share one core, and everything else the others
	Threads  int            // GOMAXPROCS with Apart; 0 = 1
	Disks    bool           // enables Node.HangDisk
}

// insecureVariable opens the nodes to the private network. Unlike the flag, the variable also suits a baseline that lacks it.
const insecureVariable = "KVCLUSTER_INSECURE=true"

func hostOf(node int) rig.Host { return rig.Host(node + 1) }

func (c *Cluster) createHosts() {
	rig.ClearSettings()
	bench.Check(rig.CreateHosts(c.Limits.Hosts))
	c.observe(c.Limits.Hosts)
	if c.Limits.Disks {
		bench.Check(rig.InterceptSyncs())
	}
	if c.Limits.Apart {
		c.onNodeCore = ReserveCore(c.Scenario)
	}
	for i := 0; i < c.Limits.Hosts && c.Limits.CardMbit > 0; i++ {
		c.LimitCardOf(i, c.Limits.CardMbit)
	}
}

// confine makes a launcher start node i within its limits, and returns the flags for that.
func (c *Cluster) confine(l *rig.Launcher, i int) []string {
	threads := 2 // as Go gives a container with a small CPU quota
	if c.Limits.Apart {
		threads = max(1, c.Limits.Threads)
	}
	l.Env = slices.Concat(l.Env, []string{fmt.Sprint("GOMAXPROCS=", threads), insecureVariable})
	l.Command = c.OnNodeCore(hostOf(i).Command(l.Command[0], l.Command[1:]...).Args...)
	if len(c.Limits.Cgroups) > 0 {
		l.Command = c.Limits.Cgroups[i].Command(l.Command...)
	}
	return []string{"--host", hostOf(i).IP(), "--data", "/run/" + NodeName(i)}
}

// OnNodeCore wraps a command, so that it runs on the core of Limits.Apart.
func (c *Cluster) OnNodeCore(command ...string) []string { return slices.Concat(c.onNodeCore, command) }

// ReserveCore moves this process, and those that it starts, off one core until the scenario ends. It returns a command
// that runs a program there.
func ReserveCore(s *bench.Scenario) (wrapper []string) {
	allowed := meter.AllowedCPUs()
	bench.Require(len(allowed) >= 2, bench.ErrJob, "the nodes and the load need a core each, and this process may use only one")
	runOn(allowed[1:])
	s.Cleanup(func() { runOn(allowed) })
	return []string{"taskset", "--cpu-list", strconv.Itoa(allowed[0])}
}

// runOn confines all threads of this process to some cores.
func runOn(cores []int) {
	var set unix.CPUSet
	for _, core := range cores {
		set.Set(core)
	}
	for range 2 { // the second pass finds the threads that began during the first
		for _, thread := range bench.Must(os.ReadDir("/proc/self/task")) {
			id, _ := strconv.Atoi(thread.Name())
			err := unix.SchedSetaffinity(id, &set)
			bench.Require(err == nil || errors.Is(err, unix.ESRCH), bench.ErrCluster, "move thread %d to cores %v: %w", id, cores, err)
		}
	}
	runtime.GOMAXPROCS(len(cores))
}

// LimitCardOf changes the card of node i.
func (c *Cluster) LimitCardOf(i int, mbit float64) { bench.Check(hostOf(i).LimitCard(mbit * 1e6)) }

// LimitCPU holds every node, also those that start later, to a share of one core; 0 = unlimited.
func (c *Cluster) LimitCPU(share float64) {
	c.cpuShare = share
	for _, n := range c.Nodes() {
		c.throttle(n, share, (*rig.Process).Throttle)
	}
}

// StarveCPUOf holds node i to a tiny share of one core; 0 = unlimited.
func (c *Cluster) StarveCPUOf(i int, share float64) {
	c.throttle(c.Node(i), share, (*rig.Process).Starve)
}

func (c *Cluster) throttle(n *Node, share float64, hold func(*rig.Process, context.Context, float64) int) {
	n.unthrottle()
	if share > 0 {
		n.unthrottle = c.Background(func(s *bench.Scenario) { hold(n.Process, s, share) })
	}
}

// Freeze stops node i for a time, as a stall of its machine does.
func (c *Cluster) Freeze(i int, d time.Duration) {
	bench.Check(c.Node(i).Signal(syscall.SIGSTOP))
	time.Sleep(d)
	bench.Check(c.Node(i).Signal(syscall.SIGCONT))
}

// Leave asks another node to let node i leave. Its exit is then no failure.
func (c *Cluster) Leave(i int) {
	c.Node(i).leaving.Store(true)
	bench.Check(c.Pick(i+1).HTTP.Post(c, "/members/"+NodeName(i)+"/leave", nil, nil))
}

// Leaving reports whether the node was asked to leave.
func (n *Node) Leaving() bool { return n.leaving.Load() }
