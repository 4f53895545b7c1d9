package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// benchNode is a node process.
type benchNode struct {
	*rig.Process
	url, pprof string
	http       *client.Client
}

// clusterReady bounds the start of all nodes.
const clusterReady = 60 * time.Second

// lowly has nodes give way to the engines, so that there always is something to read. Else nodes
// that have caught up wake up for each batch, take more CPU for that, and leave less to the engines.
var lowly = []string{"nice", "-n", "10"}

// startCluster starts n nodes in dir and waits until all partitions have their owners. With
// apart, each is a cluster of its own. The nodes that it returns are to be stopped, also after
// an error.
func startCluster(ctx context.Context, c *ClusterConfig, dir string, n int, apart, profile bool) (nodes []*benchNode, err error) {
	// One thread of each kind, and one at a time, whatever the machine has: the same program
	// at every size.
	l := &rig.Launcher{Command: slices.Concat(lowly, c.Command), Dir: dir, Env: []string{"GOMAXPROCS=1"}}
	for i := range n {
		flags := []string{"--lanes", fmt.Sprint(c.Lanes), "--loops", "1"}
		if i == 0 || apart {
			l.Seed, flags = "", append(flags, "--replicas", fmt.Sprint(c.Replicas))
		}
		// Nodes share the cores with each other and with a burst of events; a late one is not dead.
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
		b, err := startNode(ctx, l, i, 30*time.Second, flags...)
		if err != nil {
			return nodes, err
		}
		b.pprof = pprof
		nodes = append(nodes, b)
	}
	return nodes, await(ctx, clusterReady, func() error {
		if !apart {
			return balanced(ctx, nodes, min(c.Replicas, n))
		}
		for i := range nodes {
			if err := balanced(ctx, nodes[i:i+1], 1); err != nil {
				return err
			}
		}
		return nil
	})
}

// startNode starts the node with index i. The timeout applies to HTTP requests.
func startNode(ctx context.Context, l *rig.Launcher, i int, timeout time.Duration, flags ...string) (*benchNode, error) {
	n, err := l.Start(ctx, fmt.Sprint("n", i+1), append([]string{"--cluster", "bench"}, flags...)...)
	if err != nil {
		return nil, err
	}
	return newBenchNode(n.Process, n.URL, timeout)
}

// newBenchNode adds a client to a process, which it stops after an error.
func newBenchNode(p *rig.Process, url string, timeout time.Duration) (*benchNode, error) {
	c, err := client.New(url, timeout)
	if err != nil {
		p.Stop()
		return nil, err
	}
	return &benchNode{Process: p, url: url, http: c}, nil
}

// alive returns an error with the end of the log when the process has ended.
func (b *benchNode) alive() error {
	if err := b.Failure(); err != nil {
		return fmt.Errorf("%w: node %w", ErrCluster, err)
	}
	return nil
}

// balanced returns nil when every node sees all members, all partitions with so many
// ready owners, and no change under way.
func balanced(ctx context.Context, nodes []*benchNode, replicas int) error {
	for _, b := range nodes {
		if err := b.alive(); err != nil {
			return final{err}
		}
		var shards api.Shards
		var members []api.Member
		if err := errors.Join(b.http.Get(ctx, "/shards", nil, &shards), b.http.Get(ctx, "/members", nil, &members)); err != nil {
			return err
		}
		if slices.ContainsFunc(members, func(m api.Member) bool { return !m.Alive }) {
			return fmt.Errorf("%w: %s sees a dead member", ErrCluster, b.Name)
		}
		if what := rig.Unbalanced(shards, len(nodes), replicas); what != "" {
			return fmt.Errorf("%w: %s: %s", ErrCluster, b.Name, what)
		}
	}
	return nil
}

// settled waits until the log has said nothing new for a time d.
func settled(ctx context.Context, nodes []*benchNode, replicas int, d time.Duration) error {
	return await(ctx, drain, func() error {
		first, err := mapIndex(ctx, nodes)
		if err != nil {
			return err
		}
		if err := sleepFor(ctx, d); err != nil {
			return err
		}
		if err := balanced(ctx, nodes, replicas); err != nil {
			return err
		}
		if last, err := mapIndex(ctx, nodes); err != nil || last != first {
			return errors.Join(err, fmt.Errorf("%w: the layout still changes", ErrCluster))
		}
		return nil
	})
}

// mapIndex returns the latest layout that a node works with.
func mapIndex(ctx context.Context, nodes []*benchNode) (index uint64, err error) {
	for _, b := range nodes {
		if err := b.alive(); err != nil {
			return 0, final{err}
		}
		var st struct {
			Cluster struct {
				MapIndex uint64 `json:"map_index"`
			}
		}
		if err := b.http.Get(ctx, "/status", nil, &st); err != nil {
			return 0, err
		}
		index = max(index, st.Cluster.MapIndex)
	}
	return index, nil
}

// final is an error after which waiting is no use.
type final struct{ error }

func (f final) Unwrap() error { return f.error }

// await asks again and again until ok returns nil. After the deadline its last error is
// the error.
func await(ctx context.Context, limit time.Duration, ok func() error) error {
	deadline := time.Now().Add(limit)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		err := ok()
		var f final
		switch {
		case err == nil:
			return nil
		case errors.As(err, &f) || ctx.Err() != nil:
			return err
		case time.Now().After(deadline):
			return fmt.Errorf("after %v: %w", limit, err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
	}
}

// nodeCPU is what one process has used.
type nodeCPU struct{ process time.Duration }

// cpu reads the clock of the node's process, exact to the nanosecond.
func (b *benchNode) cpu() (nodeCPU, error) {
	pid := b.PID()
	var ts unix.Timespec
	// The clock of another process: CPUCLOCK_SCHED of its id (see clock_getcpuclockid).
	if err := unix.ClockGettime(int32(^pid<<3|2), &ts); err != nil {
		return nodeCPU{}, fmt.Errorf("CPU clock of node %s: %w", b.Name, errors.Join(err, b.alive()))
	}
	return nodeCPU{time.Duration(ts.Nano())}, nil
}

// cpuOf returns the clocks of all nodes.
func cpuOf(nodes []*benchNode) ([]nodeCPU, error) {
	out := make([]nodeCPU, len(nodes))
	for i, b := range nodes {
		var err error
		if out[i], err = b.cpu(); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// cpuSince returns the differences to an earlier look, and their sum.
func cpuSince(now, before []nodeCPU) (each []nodeCPU, sum nodeCPU) {
	for i := range now {
		d := nodeCPU{now[i].process - before[i].process}
		each = append(each, d)
		sum.process += d.process
	}
	return each, sum
}
