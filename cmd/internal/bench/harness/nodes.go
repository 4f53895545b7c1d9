package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

// Node is a node process.
type Node struct {
	*rig.Process
	URL, Pprof string
	HTTP       *client.Client
}

const (
	// ReadyTimeout limits the wait for nodes to start, subscribe or show a block.
	ReadyTimeout = 60 * time.Second
	// DrainTimeout limits the wait for nodes to apply everything that was published.
	DrainTimeout = 3 * time.Minute
)

// Options configures the nodes of StartCluster.
type Options struct {
	Command  []string // starts kvcluster: the words before "serve"
	Replicas int
	Lanes    int
}

// LowPriority is a command prefix that lets the engines run before the nodes, so that nodes always have
// input. Otherwise a node that has caught up wakes for every batch, which costs more CPU and slows the
// engines.
var LowPriority = []string{"nice", "-n", "10"}

// StartCluster starts n nodes in dir and waits until all partitions have their owners. With apart,
// each node is standalone. The caller must stop the returned nodes, even after an error.
func StartCluster(ctx context.Context, c Options, dir string, n int, apart, profile bool) (nodes []*Node, err error) {
	// GOMAXPROCS=1 and one loop make a node the same program on every machine and at every cluster
	// size.
	l := &rig.Launcher{Command: slices.Concat(LowPriority, c.Command), Dir: dir, Env: []string{"GOMAXPROCS=1"}}
	for i := range n {
		flags := []string{"--lanes", fmt.Sprint(c.Lanes), "--loops", "1"}
		if i == 0 || apart {
			l.Seed, flags = "", append(flags, "--replicas", fmt.Sprint(c.Replicas))
		}
		// Nodes compete for cores during bursts, so a slow node must not be declared dead.
		flags = append(flags, "--detection", "10s", "--query-deadline", "5s")
		// A phase of a few seconds would contain either a whole snapshot or none, although
		// snapshots take at most a tenth of any node's time.
		flags = append(flags, "--snapshot-every", "0")
		pprof := ""
		if profile {
			at, err := rig.FreeAddresses(1)
			if err != nil {
				return nodes, err
			}
			pprof, flags = at[0], append(flags, "--pprof", at[0])
		}
		b, err := StartNode(ctx, l, i, 30*time.Second, flags...)
		if err != nil {
			return nodes, err
		}
		b.Pprof = pprof
		nodes = append(nodes, b)
	}
	return nodes, bench.Await(ctx, ReadyTimeout, func() error {
		if !apart {
			return Balanced(ctx, nodes, min(c.Replicas, n))
		}
		for i := range nodes {
			if err := Balanced(ctx, nodes[i:i+1], 1); err != nil {
				return err
			}
		}
		return nil
	})
}

// StartNode starts the node with index i. The timeout applies to HTTP requests.
func StartNode(ctx context.Context, l *rig.Launcher, i int, timeout time.Duration, flags ...string) (*Node, error) {
	n, err := l.Start(ctx, fmt.Sprint("n", i+1), append([]string{"--cluster", "bench"}, flags...)...)
	if err != nil {
		return nil, err
	}
	return NewNode(n.Process, n.URL, timeout)
}

// NewNode adds a client to a process, which it stops after an error.
func NewNode(p *rig.Process, url string, timeout time.Duration) (*Node, error) {
	c, err := client.New(url, timeout)
	if err != nil {
		p.Stop()
		return nil, err
	}
	return &Node{Process: p, URL: url, HTTP: c}, nil
}

// Alive returns an error with the end of the log when the process has ended.
func (b *Node) Alive() error {
	if err := b.Failure(); err != nil {
		return fmt.Errorf("%w: node %w", bench.ErrCluster, err)
	}
	return nil
}

// Balanced returns nil if every node sees all members alive, each partition with the given number of
// ready owners, and no move in progress.
func Balanced(ctx context.Context, nodes []*Node, replicas int) error {
	for _, b := range nodes {
		if err := b.Alive(); err != nil {
			return bench.Final(err)
		}
		var shards api.Shards
		var members []api.Member
		if err := errors.Join(b.HTTP.Get(ctx, "/shards", nil, &shards), b.HTTP.Get(ctx, "/members", nil, &members)); err != nil {
			return err
		}
		if slices.ContainsFunc(members, func(m api.Member) bool { return !m.Alive }) {
			return fmt.Errorf("%w: %s sees a dead member", bench.ErrCluster, b.Name)
		}
		if what := rig.Unbalanced(shards, len(nodes), replicas); what != "" {
			return fmt.Errorf("%w: %s: %s", bench.ErrCluster, b.Name, what)
		}
	}
	return nil
}

// Settled waits until the shard map is balanced and has not changed for d.
func Settled(ctx context.Context, nodes []*Node, replicas int, d time.Duration) error {
	return bench.Await(ctx, DrainTimeout, func() error {
		first, err := MapIndex(ctx, nodes)
		if err != nil {
			return err
		}
		if err := transport.Sleep(ctx, d); err != nil {
			return err
		}
		if err := Balanced(ctx, nodes, replicas); err != nil {
			return err
		}
		if last, err := MapIndex(ctx, nodes); err != nil || last != first {
			return errors.Join(err, fmt.Errorf("%w: the layout still changes", bench.ErrCluster))
		}
		return nil
	})
}

// MapIndex returns the highest map index among the nodes.
func MapIndex(ctx context.Context, nodes []*Node) (index uint64, err error) {
	for _, b := range nodes {
		if err := b.Alive(); err != nil {
			return 0, bench.Final(err)
		}
		var st struct {
			Cluster struct {
				MapIndex uint64 `json:"map_index"`
			}
		}
		if err := b.HTTP.Get(ctx, "/status", nil, &st); err != nil {
			return 0, err
		}
		index = max(index, st.Cluster.MapIndex)
	}
	return index, nil
}
