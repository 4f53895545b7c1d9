package driver

import (
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/router/api"
)

const observeTimeout = 10 * time.Second

// observed is what the nodes have reported about the latest process of one member.
type observed struct {
	name                 string
	ready, leader        bool            // ready stays set
	avoided, quarantined bool            // see FollowReadiness; another node reports a quarantine
	streams              int             // that it ingests
	load                 *api.NodeLoad   // only of a given node
	aliveAt              map[string]bool // by observer, from the first time that the observer saw it alive
	accused              bool            // an observer has declared it dead or stuck since the last sample
}

// observe makes the timeline cover at least that many local nodes. The caller holds c.mu.
func (c *Cluster) observe(nodes int) {
	for len(c.observed) < nodes {
		c.observed = append(c.observed, observed{name: NodeName(len(c.observed))})
	}
}

func (c *Cluster) update(i int, change func(*observed)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(&c.observed[i])
}

// watch waits until a local node is ready, and then watches the members.
func (c *Cluster) watch(s *bench.Scenario, n *Node) {
	for n.control.Get(s, "/ready", nil, nil) != nil {
		s.Sleep(200 * time.Millisecond)
	}
	c.update(n.Index, func(o *observed) { *o = observed{name: o.name, ready: true, aliveAt: map[string]bool{}} })
	for ; ; s.Sleep(time.Second) {
		members, _ := Get[[]api.Member](s, n, "members") // the queries show a node that does not respond
		c.noteMembers(n, members)
	}
}

// noteMembers records the members as a node has listed them.
func (c *Cluster) noteMembers(n *Node, members []api.Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.given && len(members) > 0 {
		c.members = members
	}
	observer := c.observed[n.Index]
	for _, m := range members {
		c.quarantined = c.quarantined || m.Quarantine.Cause != ""
		i := c.indexOf(m.Name)
		if i < 0 {
			continue
		}
		o := &c.observed[i]
		o.note(n.Name, observer.avoided || observer.quarantined, m)
		if c.given { // some members may have no address here
			o.streams, o.leader, o.load = m.Sources, m.Role == "leader", m.Load
		}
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
	return slices.IndexFunc(c.observed, func(o observed) bool { return o.name == name })
}

// Names returns the names of the members, in the order of Sample.Nodes.
func (c *Cluster) Names() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return bench.Map(c.observed, func(o observed) string { return o.name })
}

// ready returns the nodes that clients use.
func (c *Cluster) ready() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *Node) bool { return !c.observed[n.Index].ready || c.observed[n.Index].avoided })
}

// Leader returns the index of the Raft leader, or 0 if there is none.
func (c *Cluster) Leader() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return max(0, slices.IndexFunc(c.observed, func(o observed) bool { return o.leader }))
}

// Quarantined reports whether any node has seen a quarantine so far.
func (c *Cluster) Quarantined() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.quarantined
}

// FollowReadiness makes the clients avoid a node while its readiness probe fails, as a load balancer does.
func (c *Cluster) FollowReadiness() {
	for _, n := range c.Nodes() {
		c.Background(func(s *bench.Scenario) {
			for ; ; s.Sleep(time.Second) {
				probe, cancel := context.WithTimeout(s, time.Second)
				err := n.control.Get(probe, "/ready", nil, nil)
				cancel()
				c.update(n.Index, func(o *observed) { o.avoided = err != nil })
			}
		})
	}
}

// WatchStatus reads the status of the first node as the dashboard does, until stop returns the results.
func (c *Cluster) WatchStatus() (stop func() []api.Status) {
	n := c.Pick(0)
	var all []api.Status
	end := c.Background(func(s *bench.Scenario) {
		for {
			s.Sleep(2 * time.Second)
			if status, err := Get[api.Status](s, n, "status"); err == nil {
				all = append(all, status)
			}
		}
	})
	return func() []api.Status {
		end()
		return all
	}
}
