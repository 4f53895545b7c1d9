package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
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

// CheckKey returns the ErrNeedsKey that Run would, as far as that is known without waiting or touching the data directory.
func (c Config) CheckKey(ctx context.Context) error {
	if c.Cluster == nil || !c.Cluster.keyless() {
		return nil
	}
	last, _ := lastAddresses(c.Cluster.Data)
	if plan, err := newAddressPlan(c.Cluster, last.Gossip != "", systemNetwork); err == nil && plan.resolve(ctx) == nil {
		return plan.requireKey()
	}
	return nil // Run reports the cause, and checks the key once it has the addresses
}

func (c *ClusterConfig) keyless() bool { return c.Keys == nil && !c.Insecure }

// exposed returns an address of the plan that is beyond loopback.
func (p *addressPlan) exposed() (ip netip.Addr, found bool) {
	for _, e := range p.endpoints() {
		for _, ip := range []netip.Addr{e.public, e.bind} {
			if !ip.IsLoopback() {
				return ip, true
			}
		}
	}
	return netip.Addr{}, false
}

// requireKey refuses addresses beyond loopback, unless the node has a key or --insecure.
func (p *addressPlan) requireKey() error {
	ip, exposed := p.exposed()
	if !exposed || !p.cfg.keyless() {
		return nil
	}
	through := ip.String()
	if ip.IsUnspecified() {
		through = "every interface"
	}
	return fmt.Errorf("%w, and this one would be reachable through %s. Create one key with `openssl rand -hex 32 >cluster.key`, copy it to every node, "+
		"and add --key-file cluster.key. A running cluster can get its key node by node, but first give its clients their tokens "+
		"(kvcluster token --help). --insecure admits everyone instead", ErrNeedsKey, through)
}

// warnIfExposed logs that the node is open beyond loopback without a key.
func (p *addressPlan) warnIfExposed(logger *slog.Logger) {
	if ip, exposed := p.exposed(); exposed && p.cfg.Keys == nil {
		logger.Warn("traffic between nodes is unauthenticated and unencrypted beyond loopback; set --key-file on all nodes", "address", ip)
	}
}

// BeyondLoopback reports whether a host may have an address that other machines reach. That includes "", which
// stands for every interface, and a name that does not resolve yet.
func BeyondLoopback(ctx context.Context, host string) bool {
	if host == "" {
		return true
	}
	ips, err := systemNetwork.usableAddresses(ctx, host)
	return err != nil || slices.ContainsFunc(ips, isBeyondLoopback)
}
