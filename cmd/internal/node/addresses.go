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

// addresses are those at which other nodes reach this one. They are kept in the data
// folder: when all nodes start again, each looks for the others where they were.
type addresses struct {
	Gossip string `json:"gossip"`
	Raft   string `json:"raft"`
	Link   string `json:"link"`
	Label  string `json:"cluster,omitempty"` // that gossip had there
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
	return a, err
}

// chooseAddresses takes what the configuration says, else what was used last time, else
// the default ports, else (when joining on a machine where these are taken) free ones.
// Those of last time count only for a node of a cluster: of a join that came to nothing they
// may be the reason.
func chooseAddresses(ctx context.Context, cfg *ClusterConfig, member bool, waits func(string)) (addresses, error) {
	last, err := lastAddresses(cfg.Data)
	if err != nil && (cfg.Gossip == "" || cfg.Raft == "" || cfg.Link == "") {
		return addresses{}, fmt.Errorf("read saved addresses: %w (delete %s to choose new ones)", err, filepath.Join(cfg.Data, addressesFile))
	}
	if !member {
		last = addresses{}
	}
	host := "" // asked for only where it is needed: a member that starts again may find no seed
	out := addresses{Label: cfg.Label}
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
			*a.to, err = usable(a.given, a.alsoDatagram)
		case a.last != "" && cfg.Host == "":
			if *a.to, err = usable(a.last, a.alsoDatagram); err != nil {
				err = fmt.Errorf("%w. This address is saved in the data directory; stop the process that uses it, or set another address", err)
			}
		default:
			if host == "" {
				if host, err = ownHost(ctx, cfg, waits); err != nil {
					return addresses{}, err
				}
			}
			joining, port := len(cfg.Seeds) > 0 && !cfg.Founders, a.port
			if joining && seedOwnsDefaults(cfg.Seeds, host) {
				port = "0"
			}
			if *a.to, err = usable(net.JoinHostPort(host, port), a.alsoDatagram); err != nil && joining {
				*a.to, err = usable(net.JoinHostPort(host, "0"), a.alsoDatagram)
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

// save writes them if they are others than last time: a node starts again on a full disk, too.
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

// usable opens the address for a moment and returns it with its port.
func usable(addr string, datagrams bool) (string, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return "", fmt.Errorf("cannot listen on %s: %w", addr, err)
	}
	defer l.Close()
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

// raftAddress is where a server's log is reached by what gossip has heard of it last; "" =
// nothing.
func raftAddress(peers []gossip.Peer, serverID string) (at string) {
	var since time.Time
	for _, p := range peers {
		if p.ServerID == serverID && p.Alive && !p.Since.Before(since) {
			at, since = p.Raft, p.Since
		}
	}
	return at
}

// ownHost returns where others reach this machine: what --host says, or the address on the way
// to the seeds. Nodes that found a cluster wait until these can be found, as they wait for
// their answers.
func ownHost(ctx context.Context, cfg *ClusterConfig, waits func(string)) (string, error) {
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
		waits(fmt.Sprintf("a network route to the nodes in --seeds (set --host to skip this check): %v", err))
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(surveyEvery):
		}
	}
}

// hostTowards returns the address of this machine on the way to the first seed that is on
// another one, or the loopback when all are on this one. With an error it is what the seeds
// say that were found, or "". Nothing is sent.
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
		host = from.String() // machines often find themselves here by their own name
	}
	if len(seeds) == 0 {
		host = "127.0.0.1"
	}
	return host, err
}
