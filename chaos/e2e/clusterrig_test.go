package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
)

// buildOnce builds the command once for all tests that need processes.
var buildOnce = sync.OnceValues(func() (string, error) {
	dir, err := processTempDir()
	if err != nil {
		return "", err
	}
	out := filepath.Join(dir, "kvcluster")
	cmd := exec.Command("go", "build", "-o", out, "../../cmd/kvcluster")
	if msg, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the command: %w\n%s", err, msg)
	}
	return out, nil
})

// processTempDir creates a directory that is deleted however this process ends. A test timeout or an interrupt
// runs no cleanup functions, so a child process waits for the exit and deletes it.
func processTempDir() (string, error) {
	dir, err := os.MkdirTemp("", "kvcluster-e2e-")
	if err != nil {
		return "", err
	}
	after := exec.Command("sh", "-c", `cat; rm -rf "$0"`, dir)
	after.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // keeps a terminal interrupt from reaching the child
	if _, err = after.StdinPipe(); err == nil {             // the pipe closes when this process exits
		err = after.Start()
	}
	if err != nil {
		return "", errors.Join(err, os.RemoveAll(dir))
	}
	go func() { _ = after.Wait() }() // also keeps the pipe referenced until then
	return dir, nil
}

// processes is a cluster of real node processes on loopback. It has no lock: only the test goroutine changes
// it, except in launchAll, which has its own mutex.
type processes struct {
	tb    testing.TB
	dir   string                  // holds each node's data directory and log
	bin   string                  // the binary for the next node that starts
	nodes map[string]*nodeProcess // the running nodes, by name
	wrap  []string                // a command that runs the binary, if any
	seed  string                  // gossip address of the first node
	// initialMembers holds the addresses of nodes that all start with the same command: serve, with all of them
	// as seeds. If it is empty, the first node bootstraps and the others join it.
	initialMembers map[string][3]string // gossip, Raft, link
}

type nodeProcess struct {
	*rig.Node
	name, url, log string
	gone           bool // killed on purpose
}

// startCluster starts n nodes, the first of which bootstraps the cluster, and waits until all are ready.
func startCluster(tb testing.TB, n int, flags ...string) *processes {
	tb.Helper()
	bin, err := buildOnce()
	if err != nil {
		tb.Fatal(err)
	}
	c := &processes{tb: tb, dir: tb.TempDir(), bin: bin, nodes: map[string]*nodeProcess{}}
	tb.Cleanup(c.stop)
	for i := range n {
		c.start(fmt.Sprintf("n%d", i+1), flags...)
	}
	c.awaitBalanced(n)
	return c
}

// start starts a node, with its earlier data directory if it has one, and waits until it serves.
func (c *processes) start(name string, flags ...string) *nodeProcess {
	c.tb.Helper()
	p, err := c.tryStart(name, flags...)
	if err != nil {
		c.tb.Fatal(err)
	}
	return p
}

func (c *processes) tryStart(name string, flags ...string) (*nodeProcess, error) {
	p, err := c.launch(name, flags...)
	if err == nil {
		c.nodes[name] = p
	}
	return p, err
}

// begin starts a node's process without waiting for it.
func (c *processes) begin(name string, flags ...string) (*nodeProcess, error) {
	l := rig.Launcher{Command: slices.Concat(c.wrap, []string{c.bin}), Dir: c.dir, Seed: c.seed}
	l.Env = []string{"KVCLUSTER_DRAIN_DELAY=0"} // not a flag, which an older binary would refuse
	args := []string{"--probe-after", "300ms", "--restart-gap", "5ms", "--restart-gap-max", "20ms", "--lanes", "1", "--io-threads", "1", "--query-deadline", "1s"}
	if len(c.initialMembers) > 0 {
		l.Seed, args = "", append(args, "--seeds", strings.Join(c.seedsOf(name), ","))
	}
	if a, ok := c.initialMembers[name]; ok {
		args = append(args, "--gossip", a[0], "--raft", a[1], "--link", a[2])
	}
	n, err := l.Begin(name, append(args, flags...)...)
	if err != nil {
		return nil, err
	}
	return &nodeProcess{Node: n, name: name, log: n.Log}, nil
}

// launch starts a node's process and waits until it serves.
func (c *processes) launch(name string, flags ...string) (*nodeProcess, error) {
	p, err := c.begin(name, flags...)
	if err != nil {
		return nil, err
	}
	if err := p.AwaitListener(context.Background()); err != nil {
		p.Kill()
		return nil, err
	}
	p.url = p.URL
	if c.seed == "" && len(c.initialMembers) == 0 {
		c.seed, err = rig.GossipAddress(filepath.Join(c.dir, name))
	}
	return p, err
}

// kill stops a node with SIGKILL, like a power failure.
func (c *processes) kill(name string) {
	p := c.nodes[name]
	p.gone = true
	p.Kill()
	delete(c.nodes, name)
}

func (c *processes) signal(name string, s os.Signal) {
	if err := c.nodes[name].Signal(s); err != nil {
		c.tb.Errorf("signal %v to %s: %v", s, name, err)
	}
}

// urls returns the URLs of the running nodes.
func (c *processes) urls() (out []string) {
	for _, p := range c.nodes {
		out = append(out, p.url)
	}
	return out
}

func (c *processes) stop() {
	for _, p := range c.nodes {
		_ = p.Signal(syscall.SIGCONT)
		_ = p.Signal(syscall.SIGTERM)
	}
	for _, p := range c.nodes {
		if err := p.Wait(15 * time.Second); err != nil && !p.gone {
			c.tb.Errorf("node %s %v", p.name, err)
		}
	}
	if c.tb.Failed() {
		logs, _ := filepath.Glob(filepath.Join(c.dir, "*.log"))
		for _, l := range logs {
			c.tb.Logf("--- %s\n%s", filepath.Base(l), lastLines(l, 40))
		}
	}
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

var lastLines, freeAddresses = rig.LastLines, rig.FreeAddresses

// memberView is a member as /members shows it.
type memberView = api.Member

// members returns the members as an arbitrary node lists them.
func (c *processes) members() map[string]memberView {
	var list []memberView
	call(c.tb, "GET", c.anyURL()+"/members", nil, &list)
	out := map[string]memberView{}
	for _, m := range list {
		out[m.Name] = m
	}
	return out
}

// anyURL returns the URL of an arbitrary running node.
func (c *processes) anyURL() string {
	for _, p := range c.nodes {
		return p.url
	}
	c.tb.Fatal("no node is left")
	return ""
}

// awaitBalanced waits until every node reports the given number of members, all owners of every partition
// ready, and no shard map change in progress.
func (c *processes) awaitBalanced(members int) {
	c.tb.Helper()
	await(c.tb, 60*time.Second, func() string {
		for _, p := range c.nodes {
			if what := unbalanced(c.tb, p.url, members, 2); what != "" {
				return what
			}
		}
		return ""
	})
}

// findMember returns the first running member, by name, that satisfies want.
func (c *processes) findMember(want func(memberView) bool) string {
	ms := c.members()
	for _, name := range sortedNames(ms) {
		if _, running := c.nodes[name]; running && want(ms[name]) {
			return name
		}
	}
	c.tb.Fatalf("no such member among %+v", ms)
	return ""
}

func sortedNames[V any](m map[string]V) (out []string) {
	for name := range m {
		out = append(out, name)
	}
	slices.Sort(out)
	return out
}
