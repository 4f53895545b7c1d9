package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
)

const (
	// ReadyTimeout is the default limit of a wait for the nodes.
	ReadyTimeout = time.Minute
	// DrainTimeout limits the wait for nodes to apply everything that was published, or to come to rest.
	DrainTimeout = 3 * time.Minute
	// DefaultReplicas is the default of --replicas.
	DefaultReplicas = 2

	startTimeout   = 2 * time.Minute
	requestTimeout = 30 * time.Second
)

// LowPriority is a command prefix that lets the engines run before the nodes, so that nodes always have
// input. Otherwise a node that has caught up wakes for every batch, which costs more CPU and slows the
// engines.
var LowPriority = []string{"nice", "-n", "10"}

// Config describes a cluster of local processes. Its zero values give nodes with default settings.
type Config struct {
	Command    []string // starts kvcluster: the words before "serve"
	Dir        string   // for the logs and data; "" = a temporary one
	Env, Flags []string // of every node
	Replicas   int
	Limits     *Limits // nil = none, and the nodes listen on loopback
	Watch      bool    // polls every node's view of the members, which a timeline needs
	// Timeout limits each Await, and RequestTimeout each request through Node.HTTP.
	Timeout, RequestTimeout time.Duration
}

// Pinned returns the settings that make a node the same program on every machine and at every cluster size.
func Pinned(command []string, replicas, lanes int) Config {
	return Config{
		Command:  slices.Concat(LowPriority, command),
		Env:      []string{"GOMAXPROCS=1"},
		Replicas: replicas,
		Flags: []string{
			"--lanes", fmt.Sprint(lanes), "--loops", "1",
			// Nodes compete for cores during bursts, so a slow node must not be declared dead.
			"--detection", "10s", "--query-deadline", "5s",
			// A phase of a few seconds would contain either a whole snapshot or none.
			"--snapshot-every", "0",
		},
	}
}

// Cluster is the nodes of a scenario, and the programs beside them. Its methods are steps of that scenario.
type Cluster struct {
	*bench.Scenario
	Config
	Server *QueryServer // takes the queries of Scores in place of the nodes; nil = none

	given        bool           // the nodes are not ours
	credentials  client.Options // of given nodes
	onNodeCore   []string       // the command that starts a node with Limits.Apart
	cpuShare     float64        // 0 = unlimited
	exitReported atomic.Bool    // by CheckRunning

	mu          sync.Mutex   // guards the fields below
	nodes       []*Node      // in service, by index
	beside, all []*Node      // all has every process so far
	known       []*Node      // of a given cluster, also those that do not respond
	members     []api.Member // of a given cluster, as last listed
	addresses   map[int][]string
	observed    []observed // by index
	quarantined bool       // any node was, at any time
}

// Start starts the first nodes, and waits until they have divided the partitions. They end with the scenario.
func Start(s *bench.Scenario, cfg Config, nodes int) *Cluster {
	c := &Cluster{Scenario: s, Config: cfg, addresses: map[int][]string{}}
	c.Timeout = cmp.Or(c.Timeout, ReadyTimeout)
	c.RequestTimeout = cmp.Or(c.RequestTimeout, requestTimeout)
	c.Replicas = cmp.Or(c.Replicas, DefaultReplicas)
	if c.Dir == "" {
		c.Dir = s.TempDir()
	}
	s.Cleanup(c.Close)
	s.Cleanup(func() { // a crash explains a failed request, and its log may be removed next
		if !c.exitReported.Load() {
			c.CheckRunning()
		}
	})
	if c.Limits != nil {
		c.createHosts()
	}
	c.StartNodes(nodes)
	return c
}

// StartNodes starts the first nodes of a cluster that Start has left without any.
func (c *Cluster) StartNodes(nodes int) {
	for i := range nodes {
		if n := c.BeginNode(i); i == 0 {
			c.awaitReady(n)
		}
	}
	for _, n := range c.Nodes() {
		c.awaitReady(n)
	}
	c.Await("the cluster to form", c.Balanced)
}

// NodeName returns the name of local node i, counted from 0.
func NodeName(i int) string { return fmt.Sprint("n", i+1) }

// BeginNode starts node i, which joins a running node if there is one. It is in service before it is ready.
// A node that has run before keeps its data and its addresses.
func (c *Cluster) BeginNode(i int) *Node { return c.serve(c.launch(i)) }

// StartNode is BeginNode, but the node is in service only once it is ready.
func (c *Cluster) StartNode(i int) *Node {
	n := c.launch(i)
	c.awaitReady(n)
	return c.serve(n)
}

func (c *Cluster) launch(i int) *Node {
	l := rig.Launcher{Command: c.Command, Dir: c.Dir, Env: c.Env}
	at := c.addressesOf(i)
	flags := []string{"--cluster", "bench", "--listen", at[0], "--pprof", at[1]}
	var inside http.RoundTripper
	if c.Limits != nil {
		flags = append(flags, c.confine(&l, i)...)
		inside = &http.Transport{DialContext: hostOf(i).Dial, DisableCompression: true}
	}
	switch others := c.Nodes(); {
	case len(others) == 0:
		flags = append(flags, "--replicas", fmt.Sprint(c.Replicas))
	case c.Limits != nil:
		l.Seed = hostOf(others[0].Index).IP()
	default:
		l.Seed = bench.Must(rig.GossipAddress(filepath.Join(c.Dir, others[0].Name)))
	}
	n := c.newNode(NodeName(i), at[0])
	n.Index = i
	n.pprof = bench.Must(client.NewWithOptions(at[1], client.Options{Transport: inside}))
	if c.Limits != nil { // the timeline must not wait for a throttled process
		n.control = bench.Must(client.NewWithOptions(at[0], client.Options{Transport: inside, Timeout: observeTimeout}))
	}
	started := bench.Must(l.Begin(n.Name, append(flags, c.Flags...)...))
	c.adopt(n, started.Process)
	if c.Limits == nil {
		bench.Check(started.AwaitListener(c))
	}
	return n
}

// addressesOf returns the addresses of a node's API and of its profiler.
func (c *Cluster) addressesOf(i int) []string {
	if c.Limits != nil {
		return []string{hostOf(i).IP() + ":8090", "127.0.0.1:6060"}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.addresses[i] == nil {
		c.addresses[i] = bench.Must(rig.FreeAddresses(2))
	}
	return c.addresses[i]
}

// newNode returns a node without a process. address is that of its HTTP API.
func (c *Cluster) newNode(name, address string) *Node {
	n := &Node{Name: name, URL: "http://" + address, ctx: c, unwatch: func() {}, unthrottle: func() {}}
	n.HTTP = bench.Must(client.New(n.URL, c.RequestTimeout))
	n.control = n.HTTP
	return n
}

// adopt makes a node's process end with the scenario. The node must be complete, because other goroutines then see it.
func (c *Cluster) adopt(n *Node, p *rig.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n.Process = p
	c.all = append(c.all, n)
}

func (c *Cluster) serve(n *Node) *Node {
	c.mu.Lock()
	c.nodes = append(c.nodes, n)
	slices.SortFunc(c.nodes, func(a, b *Node) int { return a.Index - b.Index })
	c.observe(n.Index + 1)
	c.mu.Unlock()
	if c.Watch {
		n.unwatch = c.Background(func(s *bench.Scenario) { c.watch(s, n) })
	}
	c.throttle(n, c.cpuShare, (*rig.Process).Throttle)
	return n
}

func (c *Cluster) awaitReady(n *Node) {
	c.AwaitFor(startTimeout, n.Name+" to be ready", func() error {
		bench.Check(n.Failure())
		return n.control.Get(c, "/ready", nil, nil)
	})
}

// RunProgram starts a program beside the nodes, with an HTTP API at an address. In a cluster without nodes, it takes
// the place of one.
func (c *Cluster) RunProgram(name, address string, command []string, env ...string) *Node {
	l := rig.Launcher{Command: command, Dir: c.Dir, Env: env}
	n := c.newNode(name, address)
	c.adopt(n, bench.Must(l.Run(name)))
	if len(c.Nodes()) == 0 {
		return c.serve(n)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.beside = append(c.beside, n)
	return n
}

// Retire takes node i out of service, so that its exit is no failure.
func (c *Cluster) Retire(i int) *Node {
	n := c.Node(i)
	n.unwatch()
	n.unthrottle()
	c.CPUTime()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = slices.DeleteFunc(c.nodes, func(other *Node) bool { return other == n })
	c.observed[i] = observed{name: c.observed[i].name}
	return n
}

// Kill ends node i with SIGKILL.
func (c *Cluster) Kill(i int) {
	if n := c.Retire(i); !n.Kill() {
		bench.Check(n.Failure())
	}
}

// Terminate sends SIGTERM to a retired node, and waits for its clean exit.
func (c *Cluster) Terminate(n *Node) {
	defer context.AfterFunc(c, func() { n.Kill() })()
	if err := errors.Join(n.Signal(syscall.SIGTERM), n.Wait(c.Timeout)); err != nil {
		bench.Check(fmt.Errorf("stop %s: %w", n.Name, err))
	}
}

// Close kills all processes, because a clean stop writes snapshots and hands streams over.
func (c *Cluster) Close() {
	for _, n := range c.Started() {
		n.Kill()
		n.HTTP.Close()
	}
}

func (c *Cluster) copyOf(list *[]*Node) []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(*list)
}

// Nodes returns the nodes in service.
func (c *Cluster) Nodes() []*Node { return c.copyOf(&c.nodes) }

// Processes returns the nodes in service, and then the programs beside them.
func (c *Cluster) Processes() []*Node { return append(c.Nodes(), c.copyOf(&c.beside)...) }

// Started returns every process so far.
func (c *Cluster) Started() []*Node { return c.copyOf(&c.all) }

// Node returns node i, which must be in service.
func (c *Cluster) Node(i int) *Node {
	nodes := c.Nodes()
	return nodes[slices.IndexFunc(nodes, func(n *Node) bool { return n.Index == i })]
}

// Pick returns a node in service. Consecutive numbers select the nodes in turn.
func (c *Cluster) Pick(turn int) *Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[turn%len(c.nodes)]
}

// Servers lists the nodes in service, as for --server.
func (c *Cluster) Servers() string {
	return strings.Join(bench.Map(c.Nodes(), func(n *Node) string { return n.URL }), ",")
}

// RouterClient returns a client with the options of the proxy and the picker.
func (c *Cluster) RouterClient(timeout time.Duration) *client.Client {
	options := c.credentials
	options.Timeout = timeout
	options.Spread = true
	options.HashBlocks = prompthash.Blocks
	options.Logger = slog.New(slog.DiscardHandler)
	index := bench.Must(client.NewWithOptions(c.Servers(), options))
	c.Cleanup(index.Close)
	return index
}

// CopyBinary creates a directory for one invocation below out, with a copy of the kvcluster program that no rebuild
// can replace.
func CopyBinary(s *bench.Scenario, binary, out, name string) (copied, dir string) {
	program, err := os.ReadFile(binary)
	bench.Require(err == nil, bench.ErrJob, "read the kvcluster binary (make build writes it): %w", err)
	bench.Check(os.MkdirAll(out, 0o755))
	dir = bench.Must(os.MkdirTemp(out, name+time.Now().Format("-20060102-150405-")))
	copied = filepath.Join(dir, "kvcluster")
	bench.Check(os.WriteFile(copied, program, 0o755))
	s.Cleanup(func() { bench.Check(os.Remove(copied)) })
	return copied, dir
}
