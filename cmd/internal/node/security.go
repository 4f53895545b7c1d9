package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/transport"
)

// security returns nil without a key. A nil *Keyring in the interface would not be nil.
func (c *ClusterConfig) security() transport.Security {
	if c.Keys == nil {
		return nil
	}
	return c.Keys
}

// newGossip returns a Gossip that follows the cluster's keys.
func (c *ClusterConfig) newGossip(cfg gossip.Config) (*gossip.Gossip, error) {
	if c.Keys == nil {
		return gossip.New(cfg)
	}
	cfg.Key = c.Keys.Primary()
	g, err := gossip.New(cfg)
	if err != nil {
		return nil, err
	}
	return g, c.Keys.Follow(g.SetKeys)
}

// ErrNeedsKey is a configuration error: other machines could reach a member that has no key.
var ErrNeedsKey = errors.New("a member beyond loopback needs the cluster's key")

// CheckKey returns the ErrNeedsKey that Run would, as far as that is known without touching the data directory.
func (c Config) CheckKey(ctx context.Context) error {
	if c.Cluster == nil {
		return nil
	}
	return c.Cluster.requireKey(ctx, c.Cluster.plannedHosts()...)
}

// requireKey refuses hosts beyond loopback, unless the node has a key or --insecure.
func (c *ClusterConfig) requireKey(ctx context.Context, hosts ...string) error {
	if c.Keys != nil || c.Insecure {
		return nil
	}
	for _, host := range hosts {
		if BeyondLoopback(ctx, host) {
			return fmt.Errorf("%w, and this one would be reachable through %s. Create one key with `openssl rand -hex 32 >cluster.key`, copy it to every node, "+
				"and add --key-file cluster.key. A running cluster can get its key node by node, but first give its clients their tokens "+
				"(kvcluster token --help). --insecure admits everyone instead", ErrNeedsKey, cmp.Or(host, "every interface"))
		}
	}
	return nil
}

// plannedHosts anticipates chooseAddresses. A seed stands for the address on the route to it.
func (c *ClusterConfig) plannedHosts() (hosts []string) {
	if c.Advertise != "" && c.Host == "" {
		return []string{c.Advertise}
	}
	last, _ := lastAddresses(c.Data) // chooseAddresses reports a damaged file
	for _, port := range []struct{ given, saved string }{{c.Gossip, last.Gossip}, {c.Raft, last.Raft}, {c.Link, last.Link}} {
		switch {
		case port.given != "":
			hosts = append(hosts, hostsOf(port.given)...)
		case c.Host != "":
			hosts = append(hosts, c.Host)
		case port.saved != "":
			hosts = append(hosts, hostsOf(port.saved)...)
		default:
			hosts = append(hosts, hostsOf(c.Seeds...)...)
		}
	}
	return hosts
}

func hostsOf(addresses ...string) (hosts []string) {
	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(address) // validated before
		hosts = append(hosts, host)
	}
	return hosts
}

// BeyondLoopback reports whether a host has an address that other machines may reach. "" stands for every interface.
func BeyondLoopback(ctx context.Context, host string) bool {
	ips, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // the use of an unknown host fails with that cause
	return host == "" || slices.ContainsFunc(ips, func(ip netip.Addr) bool { return !ip.IsLoopback() })
}

// warnIfExposed logs the first of the node ports that is open beyond loopback without a key.
func (c *ClusterConfig) warnIfExposed(logger *slog.Logger, addresses ...string) {
	for _, address := range addresses {
		if at, err := netip.ParseAddrPort(address); c.Keys == nil && (err != nil || !at.Addr().IsLoopback()) {
			logger.Warn("traffic between nodes is unauthenticated and unencrypted beyond loopback; set --key-file on all nodes", "address", address)
			return
		}
	}
}
