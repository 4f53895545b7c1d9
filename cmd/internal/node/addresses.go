package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/disk"
	"github.com/kvcluster/kvcluster/cluster/gossip"
)

// addresses are the addresses on which this node listens for other nodes. They are saved in the data
// directory, because after a restart of the whole cluster each node looks for its peers at their old ones.
type addresses struct {
	Gossip string `json:"gossip"`
	Raft   string `json:"raft"`
	Link   string `json:"link"`
	Label  string `json:"cluster,omitempty"` // the --cluster value that gossip used with them
}

const addressesFile = "addresses.json"

func lastAddresses(data string) (a addresses, err error) {
	raw, err := os.ReadFile(filepath.Join(data, addressesFile))
	if errors.Is(err, os.ErrNotExist) {
		return addresses{}, nil
	}
	if err == nil {
		err = json.Unmarshal(raw, &a)
	}
	// An address that is valid but wrong is harmless: the node either cannot listen on it, or announces it.
	for _, address := range []string{a.Gossip, a.Raft, a.Link} {
		if err == nil {
			_, _, err = net.SplitHostPort(address)
		}
	}
	return a, err
}

// chooseAddresses picks each address from, in order: the configuration, the saved addresses (unless --host
// is set), the default port, and any free port. Only a joining node falls back to a free port.
// Saved addresses count only for a member, because they may be the reason that an earlier join failed.
// reportWait receives a description of what the call is waiting for.
func chooseAddresses(ctx context.Context, cfg *ClusterConfig, member bool, reportWait func(string)) (addresses, error) {
	last, err := lastAddresses(cfg.Data)
	if err != nil && (cfg.Gossip == "" || cfg.Raft == "" || cfg.Link == "") {
		return addresses{}, fmt.Errorf("read saved addresses: %w (delete %s to choose new ones)", err, filepath.Join(cfg.Data, addressesFile))
	}
	if !member {
		last = addresses{}
	}
	host := "" // resolved only if needed, because a restarting member may have no route to a seed
	out := addresses{Label: cfg.Label}
	var probes portProbes
	defer probes.close()
	for _, a := range []struct {
		to           *string
		given, last  string
		port, flag   string
		alsoDatagram bool
	}{
		{&out.Gossip, cfg.Gossip, last.Gossip, DefaultGossipPort, "gossip", true},
		{&out.Raft, cfg.Raft, last.Raft, DefaultRaftPort, "raft", false},
		{&out.Link, cfg.Link, last.Link, DefaultLinkPort, "link", false},
	} {
		switch {
		case a.given != "":
			*a.to, err = probes.listen(a.given, a.alsoDatagram)
		case a.last != "" && cfg.Host == "":
			if *a.to, err = probes.listen(a.last, a.alsoDatagram); err != nil {
				err = fmt.Errorf("%w. This address is saved in the data directory; stop the process that uses it, or set another address", err)
			}
		default:
			if host == "" {
				if host, err = ownHost(ctx, cfg, reportWait); err != nil {
					return addresses{}, err
				}
			}
			joining, port := len(cfg.Seeds) > 0 && !cfg.Founders, raisePort(a.port, cfg.portOffset)
			if joining && cfg.portOffset == 0 && seedOwnsDefaults(cfg.Seeds, host) {
				port = "0"
			}
			if *a.to, err = probes.listen(net.JoinHostPort(host, port), a.alsoDatagram); err != nil && joining {
				*a.to, err = probes.listen(net.JoinHostPort(host, "0"), a.alsoDatagram)
			}
		}
		if err != nil {
			return addresses{}, fmt.Errorf("--%s: %w", a.flag, err)
		}
	}
	return out, nil
}

// seedOwnsDefaults reports whether a seed is at this host's default gossip address. The seed
// may still be starting, so the default ports can be free and yet not available.
func seedOwnsDefaults(seeds []string, host string) bool {
	return slices.Contains(seeds, net.JoinHostPort(host, DefaultGossipPort)) ||
		slices.Contains(seeds, net.JoinHostPort("localhost", DefaultGossipPort))
}

// save writes the addresses only if they have changed, so that a node can restart on a full disk.
func (a addresses) save(dir string) error {
	if last, err := lastAddresses(dir); err == nil && last == a {
		return nil
	}
	raw, err := json.MarshalIndent(a, "", "  ")
	if err == nil {
		err = disk.ReplaceFile(filepath.Join(dir, addressesFile), append(raw, '\n'))
	}
	if err != nil {
		return fmt.Errorf("keep the addresses of this node: %w", err)
	}
	return nil
}

// portProbes are listeners that stay open until every address is chosen, so that no port is chosen twice.
type portProbes []net.Listener

func (p *portProbes) close() {
	for _, l := range *p {
		l.Close()
	}
}

// listen checks that addr can be bound, also on UDP if datagrams is set, and returns it with the bound port.
func (p *portProbes) listen(addr string, datagrams bool) (string, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return "", fmt.Errorf("cannot listen on %s: %w", addr, err)
	}
	*p = append(*p, l)
	at := l.Addr().String()
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return "", err
	}
	_, port, err := net.SplitHostPort(at)
	if err != nil {
		return "", err
	}
	at = net.JoinHostPort(host, port)
	if datagrams {
		u, err := net.ListenPacket("udp", at)
		if err != nil {
			return "", fmt.Errorf("cannot listen on %s (udp): %w", at, err)
		}
		u.Close()
	}
	return at, nil
}

// raftAddress returns the Raft address of the live gossip peer with this server ID, or "" if there is none.
// Among several such peers it takes the one with the latest Since.
func raftAddress(peers []gossip.Peer, serverID string) (at string) {
	var since time.Time
	for _, p := range peers {
		if p.ServerID == serverID && p.Alive && !p.Since.Before(since) {
			at, since = p.Raft, p.Since
		}
	}
	return at
}

// ownHost returns the host at which other nodes reach this machine: --host, or else the local address on the
// route to the seeds. With `Founders` it retries until that route is known, because bootstrap waits for all
// seeds anyway.
func ownHost(ctx context.Context, cfg *ClusterConfig, reportWait func(string)) (string, error) {
	if cfg.Host != "" {
		return cfg.Host, nil
	}
	for {
		host, err := hostTowards(ctx, cfg.Seeds)
		switch {
		case err == nil, host != "" && !cfg.Founders:
			return host, nil
		case !cfg.Founders:
			return "", fmt.Errorf("%w. Check the addresses; --host says how others reach this node", err)
		}
		reportWait(fmt.Sprintf("a network route to the nodes in --seeds (set --host to skip this check): %v", err))
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(surveyInterval):
		}
	}
}

// hostTowards returns the local IP address on the route to the first seed that is not on loopback, or a
// loopback address if there is no such seed. With an error, host is the loopback address of the seeds that
// have a route, or "" if none has. No packet is sent to a seed.
func hostTowards(ctx context.Context, seeds []string) (host string, err error) {
	var dialer net.Dialer
	for _, seed := range seeds {
		c, failed := dialer.DialContext(ctx, "udp", seed)
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("no route to %s: %w", seed, failed))
			continue
		}
		from := c.LocalAddr().(*net.UDPAddr).IP
		c.Close()
		if !from.IsLoopback() {
			return from.String(), nil
		}
		host = from.String() // a machine's own name often resolves to loopback, so try the other seeds
	}
	if len(seeds) == 0 {
		host = "127.0.0.1"
	}
	return host, err
}
