package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/transport"
)

// security returns nil with --insecure and no key.
func (c *ClusterConfig) security() transport.Security {
	switch {
	case c.Keys != nil:
		return c.Keys
	case c.Insecure:
		return nil
	}
	return sameUser{}
}

// sameUser confines a cluster without a key, which is on loopback, to the nodes of this process's user.
// Any user of the machine could otherwise join it, and register an engine that gets prompts.
type sameUser struct{}

// Client implements transport.Security.
func (sameUser) Client(conn net.Conn) (net.Conn, error) {
	return keepUnless(auth.CheckListenerUser(tcpAddress(conn.RemoteAddr())), conn)
}

// Server implements transport.Security.
func (sameUser) Server(conn net.Conn) (net.Conn, error) {
	return keepUnless(auth.CheckPeerUser(tcpAddress(conn.LocalAddr()), tcpAddress(conn.RemoteAddr())), conn)
}

func keepUnless(refusal error, conn net.Conn) (net.Conn, error) {
	if refusal != nil {
		conn.Close()
		return nil, refusal
	}
	return conn, nil
}

// checkGossipUser keeps another user's node from becoming a member, which sameUser would then cut off.
func checkGossipUser(at netip.AddrPort) error {
	if !at.Addr().IsLoopback() { // gossip has a better error for that
		return nil
	}
	if err := auth.CheckListenerUser(at); err != nil {
		return fmt.Errorf("%w; run all nodes as one user, or give them a --key-file", err)
	}
	return nil
}

func tcpAddress(a net.Addr) netip.AddrPort { return a.(*net.TCPAddr).AddrPort() }

// newGossip returns a Gossip that follows the cluster's keys.
func (c *ClusterConfig) newGossip(cfg gossip.Config) (*gossip.Gossip, error) {
	if c.keyless() {
		cfg.CheckPeer = checkGossipUser
	}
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
