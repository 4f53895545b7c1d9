package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/transport"
)

// resolveAdvertise returns the IP of --advertise, or "" without the flag. Unless --host is set,
// the node then listens on every interface.
func (c *ClusterConfig) resolveAdvertise(ctx context.Context) (string, error) {
	if c.Advertise == "" {
		return "", nil
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", strings.Trim(c.Advertise, "[]"))
	if err != nil {
		return "", fmt.Errorf("invalid --advertise %q: expected an IP address or a host name, without a port: %w", c.Advertise, err)
	}
	for i := range ips {
		ips[i] = ips[i].Unmap()
	}
	ip := slices.MinFunc(ips, netip.Addr.Compare) // IPv4 first
	if ip.IsUnspecified() {
		return "", fmt.Errorf("invalid --advertise %q: expected an address that other nodes can connect to", c.Advertise)
	}
	if c.Host == "" {
		if c.Host = "0.0.0.0"; ip.Is6() {
			c.Host = "::"
		}
	}
	return ip.String(), nil
}

// advertised returns the addresses with their hosts replaced, unless host is "".
func (a addresses) advertised(host string) addresses {
	if host == "" {
		return a
	}
	for _, address := range []*string{&a.Gossip, &a.Raft, &a.Link} {
		_, port, _ := net.SplitHostPort(*address) // checked by probeListen
		*address = net.JoinHostPort(host, port)
	}
	return a
}

// translatedNetwork creates a mesh that listens at bind but reports the configured endpoint to its peers.
type translatedNetwork struct {
	transport.CompleteMeshNetwork
	bind string
}

func (n translatedNetwork) NewMesh(cfg transport.MeshConfig) (transport.Mesh, error) {
	advertised := cfg.Bind
	cfg.Bind = n.bind
	mesh, err := n.CompleteMeshNetwork.NewMesh(cfg)
	if err != nil || advertised == n.bind {
		return mesh, err
	}
	return translatedMesh{mesh.(transport.BatchingMesh), advertised}, nil
}

type translatedMesh struct {
	transport.BatchingMesh
	endpoint string
}

func (m translatedMesh) Endpoint() string { return m.endpoint }
