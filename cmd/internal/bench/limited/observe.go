package limited

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	replicas       = 2 // the default
	observeTimeout = 10 * time.Second
)

// observed is what the nodes have reported about one process.
type observed struct {
	ready, leader        bool            // ready stays set
	avoided, quarantined bool            // see FollowReadiness; another node reports a quarantine
	streams              int             // that it ingests
	aliveAt              map[string]bool // by observer, from the first time that the observer saw it alive
	accused              bool            // an observer has declared it dead or stuck since the last sample
}

func (n *node) fetch(ctx context.Context, url string, timeout time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	res, err := n.inside.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s: %.200q", url, res.Status, body)
	}
	return body, err
}

func (n *node) url(route string) string { return "http://" + n.host.IP() + httpPort + "/" + route }

func get[T any](ctx context.Context, n *node, route string) (out T, err error) {
	body, err := n.fetch(ctx, n.url(route), observeTimeout)
	if err == nil {
		err = json.Unmarshal(body, &out)
	}
	return out, err
}

// watch waits until a node is ready, and then polls its view of the members.
func (c *Cluster) watch(ctx context.Context, n *node) {
	for ; ctx.Err() == nil; transport.Sleep(ctx, 200*time.Millisecond) {
		if _, err := get[api.Readiness](ctx, n, "ready"); err == nil {
			c.mu.Lock()
			n.observed = observed{ready: true, aliveAt: map[string]bool{}}
			c.mu.Unlock()
			break
		}
	}
	for ; ctx.Err() == nil; transport.Sleep(ctx, time.Second) {
		members, _ := get[[]api.Member](ctx, n, "members") // the probes show a node that does not respond
		c.mu.Lock()
		for _, m := range members {
			if i := c.indexOf(m.Name); i >= 0 {
				c.nodes[i].observed.note(n.name, n.observed.avoided || n.observed.quarantined, m)
			}
		}
		c.mu.Unlock()
	}
}

func (o *observed) note(observer string, observerSlow bool, m api.Member) {
	if !o.ready {
		return
	}
	alive := m.Alive && m.Phase != "stuck"
	o.accused = o.accused || o.aliveAt[observer] && !alive && !observerSlow // no node acts on the opinion of a quarantined one
	o.aliveAt[observer] = o.aliveAt[observer] || alive
	if observer == m.Name {
		o.streams, o.leader = m.Sources, m.Role == "leader"
	} else if !observerSlow {
		o.quarantined = m.Quarantine.Cause != ""
	}
}

func (c *Cluster) indexOf(name string) int {
	return slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == name })
}

func (c *Cluster) ready() []*node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !n.observed.ready || n.observed.avoided })
}

// Leader returns the index of the Raft leader, or 0 if there is none.
func (c *Cluster) Leader() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(0, slices.IndexFunc(c.nodes, func(n *node) bool { return n.observed.leader }))
}

// Settled returns nil if every running node is ready and owns replicas, and no replica is moving. Once the fleet plays,
// a system prompt's partition, which holds all its blocks, must also be striped.
func (c *Cluster) Settled() error {
	running := c.running()
	if ready := c.ready(); len(ready) < len(running) {
		return fmt.Errorf("%d of %d nodes are ready", len(ready), len(running))
	}
	shards, err := get[api.Shards](c.ctx, running[0], "shards")
	if what := rig.Unbalanced(shards, len(running), replicas); err == nil && what != "" {
		return errors.New(what)
	}
	needsStripes := c.traffic != nil && !c.OwnFirstBlocks && len(running) > replicas
	if err == nil && needsStripes && !slices.ContainsFunc(shards.Partitions, api.Partition.Striped) {
		return errors.New("the system prompt's partition is not striped yet")
	}
	return err
}

// Streams describes the fleet's streams as the cluster reports them.
type Streams struct {
	Nodes []int // the index of each worker's ingest node, or -1
	// Applied and Published count batches since the start.
	Applied, Published int
}

// Streams asks the first running node.
func (c *Cluster) Streams() (Streams, error) {
	workers, err := get[[]api.Worker](c.ctx, c.running()[0], "workers")
	s := Streams{Nodes: slices.Repeat([]int{-1}, c.Workers)}
	for _, w := range workers {
		id, _ := strconv.Atoi(string(w.Instance))
		if id < 1 || id > c.Workers {
			return s, fmt.Errorf("/workers lists %q, which was never registered", w.Instance)
		}
		l := w.Listeners["0"]
		s.Nodes[id-1] = c.indexOf(l.Reader)
		if sequence := l.Stats().Sequence; sequence != nil {
			s.Applied += int(*sequence) + 1
		}
	}
	c.traffic.mu.Lock()
	defer c.traffic.mu.Unlock()
	s.Published = c.traffic.fleet.Published().Batches
	return s, err
}

// Term returns the Raft term of the first running node.
func (c *Cluster) Term() (int, error) {
	n := c.running()[0]
	body, err := n.fetch(c.ctx, n.url("metrics"), observeTimeout)
	if err != nil {
		return 0, err
	}
	term, err := numberAfter(body, "kvcluster_raft_term ")
	return int(term), err
}

// WatchStatus reads the status of the first running node as the dashboard does, until stop returns the results.
func (c *Cluster) WatchStatus() (stop func() []api.Status) {
	n := c.running()[0]
	var all []api.Status
	end := c.background(func(ctx context.Context) {
		for transport.Sleep(ctx, 2*time.Second) == nil {
			if status, err := get[api.Status](ctx, n, "status"); err == nil {
				all = append(all, status)
			}
		}
	})
	return func() []api.Status {
		end()
		return all
	}
}

// WriteProfile writes a CPU profile of node i to a file. It may run beside other methods.
func (c *Cluster) WriteProfile(i, seconds int, file string) error {
	url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", pprofAddress, seconds)
	profile, err := c.nodes[i].fetch(c.ctx, url, time.Duration(seconds)*time.Second+time.Minute)
	if err != nil {
		return err
	}
	return os.WriteFile(file, profile, 0o644)
}

// Finish saves each node's view beside its log, and returns how often the running nodes cleared a worker for lost events.
func (c *Cluster) Finish() (losses int, errs error) {
	c.LimitCPU(0)
	for _, n := range c.running() {
		if n.leaving {
			continue
		}
		for _, route := range []string{"status", "members", "shards", "workers", "metrics"} {
			body, err := n.fetch(c.ctx, n.url(route), observeTimeout)
			errs = errors.Join(errs, err, os.WriteFile(filepath.Join(c.Dir, n.name+"."+route), body, 0o644))
			if route == "metrics" && err == nil {
				count, err := numberAfter(body, "kvcluster_ingest_rank_losses_total ")
				losses, errs = losses+int(count), errors.Join(errs, err)
			}
		}
	}
	return losses, errs
}

// numberAfter returns the number that follows a label at the start of a line other than the first.
func numberAfter(text []byte, label string) (x float64, err error) {
	_, after, _ := strings.Cut(string(text), "\n"+label)
	if _, err := fmt.Sscan(after, &x); err != nil {
		return 0, fmt.Errorf("read %q: %w", label, err)
	}
	return x, nil
}
