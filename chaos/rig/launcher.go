package rig

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// startTimeout bounds the wait for a node's HTTP listener.
const startTimeout = time.Minute

// Launcher starts the node processes of one cluster. It is safe for concurrent use once Seed is set.
type Launcher struct {
	Command []string // the program, after any wrapper such as nice
	Dir     string   // holds each node's data directory and log
	Env     []string // added to this process's environment
	// Seed is the gossip address that nodes join. While it is empty, nodes run serve.
	Seed string
}

// Node is a node process.
type Node struct {
	*Process
	URL         string // set by AwaitListener
	addressFile string
}

// Begin starts a node and does not wait for it. Flags override the defaults: a data directory
// named after the node, and free loopback ports, which a restarted node keeps.
func (l *Launcher) Begin(name string, flags ...string) (*Node, error) {
	data := filepath.Join(l.Dir, name)
	n := &Node{addressFile: data + ".address"}
	if err := os.Remove(n.addressFile); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	args := []string{"serve"}
	if l.Seed != "" {
		args = []string{"join", l.Seed}
	}
	args = append(args, "--name", name, "--data", data, "--listen", "127.0.0.1:0", "--address-file", n.addressFile)
	if _, err := os.Stat(filepath.Join(data, addressesFile)); err != nil && !slices.Contains(flags, "--host") {
		at, err := FreeAddresses(3)
		if err != nil {
			return nil, err
		}
		args = append(args, "--gossip", at[0], "--raft", at[1], "--link", at[2])
	}
	var err error
	if n.Process, err = l.Run(name, slices.Concat(args, flags)...); err != nil {
		return nil, err
	}
	return n, nil
}

// Start starts a node and waits for its HTTP listener. The first node becomes the seed.
// After an error, no process is left.
func (l *Launcher) Start(ctx context.Context, name string, flags ...string) (*Node, error) {
	n, err := l.Begin(name, flags...)
	if err != nil {
		return nil, err
	}
	if err = n.AwaitListener(ctx); err == nil && l.Seed == "" {
		l.Seed, err = GossipAddress(filepath.Join(l.Dir, name))
	}
	if err != nil {
		n.Kill()
		return nil, err
	}
	return n, nil
}

// Run starts the program with any arguments. It gets its own process group, so that Ctrl-C
// reaches only the parent, which stops its children in order.
func (l *Launcher) Run(name string, args ...string) (*Process, error) {
	cmd := exec.Command(l.Command[0], slices.Concat(l.Command[1:], args)...)
	cmd.Env = append(os.Environ(), l.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p, err := Start(cmd, filepath.Join(l.Dir, name+".log"))
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p.Name = name
	return p, nil
}

// AwaitListener waits until the node has written its HTTP address.
func (n *Node) AwaitListener(ctx context.Context) error {
	for deadline := time.After(startTimeout); ; {
		if address, err := os.ReadFile(n.addressFile); err == nil {
			n.URL = "http://" + string(address)
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-n.done:
			return n.exitError()
		case <-deadline:
			return fmt.Errorf("%s did not start in %v:\n%s", n.Name, startTimeout, LastLines(n.Log, 30))
		case <-time.After(10 * time.Millisecond):
		}
	}
}

const addressesFile = "addresses.json"

// GossipAddress returns the address that a started node saved in its data directory.
func GossipAddress(data string) (string, error) {
	var saved struct{ Gossip string }
	raw, err := os.ReadFile(filepath.Join(data, addressesFile))
	if err == nil {
		err = json.Unmarshal(raw, &saved)
	}
	return saved.Gossip, err
}

// ClearSettings removes every environment variable that configures kvcluster, so that a test and
// its children do not depend on the caller's shell. The test suite's own variables stay.
func ClearSettings() {
	for _, v := range os.Environ() {
		name, _, _ := strings.Cut(v, "=")
		setting := strings.HasPrefix(name, "KVCLUSTER_") || strings.HasPrefix(name, "DYN_") || strings.HasPrefix(name, "OTEL_")
		if setting && name != "KVCLUSTER_CI" && !strings.HasPrefix(name, "KVCLUSTER_TEST_") {
			_ = os.Unsetenv(name) // fails only for invalid names
		}
	}
}
