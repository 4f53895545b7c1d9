package driver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Connect returns the running cluster at some addresses, which commas separate. Of the options, Timeout applies to
// each request. The cluster has no processes, so it takes no faults, and its timeline has the nodes' own load reports.
//
// A node is in service while it responds. If none of the given ones does, other members take their place.
func Connect(s *bench.Scenario, servers string, options client.Options) *Cluster {
	options.Timeout = cmp.Or(options.Timeout, requestTimeout)
	options.Uncounted = true // the cluster may have users, whose misses it explains
	c := &Cluster{Scenario: s, Config: Config{Watch: true, Timeout: ReadyTimeout}, given: true, credentials: options}
	var down []error
	for server := range strings.SplitSeq(servers, ",") {
		n, err := c.dial(s, server, options)
		if errors.Is(err, client.ErrNoServer) {
			down = append(down, err)
			continue
		}
		bench.Check(err)
		c.nodes = append(c.nodes, n)
	}
	if len(c.nodes) == 0 {
		bench.Check(errors.Join(down...))
	}
	c.members = bench.Must(Get[[]api.Member](s, c.nodes[0], "members"))
	for _, m := range c.members {
		c.observed = append(c.observed, observed{name: m.Name, ready: true, aliveAt: map[string]bool{}})
	}
	for _, n := range c.nodes {
		n.Index = c.indexOf(n.Name)
		bench.Require(n.Index >= 0, bench.ErrCluster, "%s is no member of the cluster at %s; give the addresses of one cluster", n.URL, c.nodes[0].URL)
	}
	c.known = slices.Clone(c.nodes)
	for _, n := range c.Nodes() {
		c.Background(func(s *bench.Scenario) { c.watchGiven(s, n) })
	}
	return c
}

// dial returns the node at an address. Its connections last as long as s.
func (c *Cluster) dial(s *bench.Scenario, server string, options client.Options) (*Node, error) {
	index, err := client.NewWithOptions(server, options)
	if err != nil {
		return nil, err
	}
	s.Cleanup(index.Close)
	n := &Node{HTTP: index, control: index, URL: index.Base(), ctx: c}
	status, err := Get[api.Status](s, n, "status")
	n.Name = status.Node
	return n, err
}

// watchGiven keeps a node in service while it responds. The last one stays, so that requests fail with its error.
func (c *Cluster) watchGiven(s *bench.Scenario, n *Node) {
	for ; ; s.Sleep(time.Second) {
		poll, cancel := context.WithTimeout(s, observeTimeout)
		members, err := Get[[]api.Member](poll, n, "members")
		cancel()
		lost := errors.Is(err, client.ErrNoServer) || errors.Is(err, context.DeadlineExceeded)
		if lost && len(c.Nodes()) == 1 && c.Pick(0) == n {
			c.addOtherMembers(s, n)
		}
		c.noteMembers(n, members)
		c.setInService(n, !lost)
	}
}

func (c *Cluster) setInService(n *Node, responds bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch i := slices.Index(c.nodes, n); {
	case responds && i < 0:
		c.nodes = append(c.nodes, n)
	case !responds && i >= 0 && len(c.nodes) > 1:
		c.nodes = slices.Delete(c.nodes, i, i+1)
	}
}

// addOtherMembers puts the members in service that respond at their advertised addresses.
func (c *Cluster) addOtherMembers(s *bench.Scenario, lost *Node) {
	c.mu.Lock()
	others := slices.DeleteFunc(slices.Clone(c.members), func(m api.Member) bool {
		return c.indexOf(m.Name) < 0 || slices.ContainsFunc(c.known, func(n *Node) bool { return n.Name == m.Name })
	})
	c.mu.Unlock()
	s.Each(len(others), len(others), func(i int) {
		n := c.dialMember(s, others[i], bench.Must(url.Parse(lost.URL)))
		if n == nil {
			return
		}
		c.mu.Lock()
		n.Index = c.indexOf(n.Name)
		c.known = append(c.known, n)
		c.mu.Unlock()
		c.setInService(n, true)
		s.Background(func(s *bench.Scenario) { c.watchGiven(s, n) })
	})
}

// dialMember returns nil unless that member responds. As for the routers' client, a certificate for the given host
// counts too, because members advertise IP addresses.
func (c *Cluster) dialMember(s *bench.Scenario, m api.Member, given *url.URL) *Node {
	attempts := []client.Options{c.credentials}
	if given.Scheme == "https" {
		named := c.credentials
		named.TLS = cmp.Or(named.TLS.Clone(), new(tls.Config))
		named.TLS.ServerName = given.Hostname()
		attempts = append(attempts, named)
	}
	for _, options := range attempts {
		if n, err := c.dial(s, given.Scheme+"://"+m.HTTP, options); err == nil && n.Name == m.Name {
			return n
		}
	}
	return nil
}
