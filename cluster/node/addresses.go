package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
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
	// Public is the IP address that other nodes were given for gossip, if Gossip does not show it.
	Public netip.Addr `json:"public,omitzero"`
	// SharesHTTPHost is false for a member that an earlier release has created. Its HTTP port stays where its
	// clients know it, even if that is on loopback.
	SharesHTTPHost bool `json:"shares_http_host,omitempty"`
	// Picked marks the ports that the system chose. It may give them to another program while the node is down.
	Picked pickedPorts `json:"picked,omitzero"`
}

type pickedPorts struct {
	Gossip bool `json:"gossip,omitempty"`
	Raft   bool `json:"raft,omitempty"`
	Link   bool `json:"link,omitempty"`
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

// endpoint is one of the three ports on which a member listens for other nodes.
type endpoint struct {
	flag         string
	host, port   string     // as configured; host is "" for the default
	origin       origin     // of the port
	picked       bool       // the system chose the port, now or at an earlier start
	bind, public netip.Addr // where the node listens, and where others connect
	// name is host if that resolves to bind. It is saved in place of bind, and announced if bind is public.
	name string
}

type origin int

const (
	fromDefault origin = iota
	fromFlag
	fromSaved
)

// addressPlan has a member's addresses before any socket is open.
type addressPlan struct {
	cfg                *ClusterConfig
	rule               *hostRule
	gossip, raft, link endpoint
	sharesHTTPHost     bool
}

func (p *addressPlan) endpoints() []*endpoint { return []*endpoint{&p.gossip, &p.raft, &p.link} }

// newAddressPlan takes each address from, in order: its flag, the saved addresses (unless --host or --advertise is
// set), and the defaults. Saved addresses count only for a member, because they may be the reason that an earlier
// join failed. The caller must call resolve.
func newAddressPlan(cfg *ClusterConfig, member bool, network hostNetwork) (*addressPlan, error) {
	last, err := lastAddresses(cfg.Data)
	if err != nil && (cfg.Gossip == "" || cfg.Raft == "" || cfg.Link == "") {
		return nil, fmt.Errorf("read saved addresses: %w (delete %s to choose new ones)", err, filepath.Join(cfg.Data, addressesFile))
	}
	if !member {
		last = addresses{}
	}
	configured := func(flag, given, saved string, picked bool, port string) endpoint {
		e := endpoint{flag: flag}
		switch {
		case given != "":
			e.origin = fromFlag
		case saved != "" && cfg.Host == "" && cfg.Advertise == "":
			e.origin = fromSaved
			e.picked = picked
		default:
			e.host = bareHost(cfg.Host)
			e.port = raisePort(port, cfg.portOffset)
			return e
		}
		e.host, e.port, _ = net.SplitHostPort(cmp.Or(given, saved)) // validated before
		e.host = cmp.Or(e.host, netip.IPv4Unspecified().String())
		return e
	}
	known := last.Public
	if at, err := netip.ParseAddrPort(last.Gossip); err == nil && cfg.Advertise == "" {
		known = cmp.Or(known, at.Addr())
	}
	return &addressPlan{
		cfg:    cfg,
		rule:   &hostRule{network: network, seeds: cfg.Seeds, bootstraps: cfg.InitialMembers, member: member, known: known, resolved: map[string]resolution{}},
		gossip: configured("gossip", cfg.Gossip, last.Gossip, last.Picked.Gossip, DefaultGossipPort),
		raft:   configured("raft", cfg.Raft, last.Raft, last.Picked.Raft, defaultRaftPort),
		link:   configured("link", cfg.Link, last.Link, last.Picked.Link, defaultLinkPort),

		sharesHTTPHost: !member || last.SharesHTTPHost,
	}, nil
}

func bareHost(host string) string { return strings.Trim(host, "[]") }

// resolve chooses the IP addresses, or says what is missing for that.
func (p *addressPlan) resolve(ctx context.Context) (err error) {
	var advertised netip.Addr
	if p.cfg.Advertise != "" {
		if advertised, err = p.rule.pick(ctx, bareHost(p.cfg.Advertise)); err != nil {
			return fmt.Errorf("--advertise: %w", err)
		}
		p.rule.known = advertised
	}
	for _, e := range p.endpoints() {
		if err := e.resolve(ctx, p.rule, advertised); err != nil {
			return err
		}
		if e.public.IsLoopback() && !p.rule.member {
			if seed := p.rule.remoteSeed(ctx); seed != "" {
				return fmt.Errorf("the seed %s is on another machine, which cannot connect to the loopback address %s; "+
					"correct --host, --advertise or --%s", seed, e.public, e.flag)
			}
		}
	}
	return nil
}

// resolve sets the addresses. advertised is invalid without --advertise.
func (e *endpoint) resolve(ctx context.Context, rule *hostRule, advertised netip.Addr) (err error) {
	switch {
	case isWildcard(e.host):
		e.bind = netip.MustParseAddr(e.host)
	case e.host == "" && advertised.Is4():
		e.bind = netip.IPv4Unspecified()
	case e.host == "" && advertised.Is6():
		e.bind = netip.IPv6Unspecified()
	default:
		if e.bind, err = rule.pick(ctx, e.host); err != nil {
			return err
		}
	}
	if net.ParseIP(e.host) == nil && slices.Contains(rule.resolved[e.host].ips, e.bind) {
		e.name = e.host
	}
	e.public = cmp.Or(advertised, e.bind)
	if e.public.IsUnspecified() {
		e.public, err = rule.pick(ctx, e.host)
	}
	return err
}

// planAddresses waits until the node has addresses that its seeds can reach, and checks that it may use them.
// Only a joining node gives up, because its seeds are meant to run already. reportWait receives what is missing.
func planAddresses(ctx context.Context, cfg *ClusterConfig, member bool, network hostNetwork, reportWait func(string)) (*addressPlan, error) {
	for began := time.Now(); ; {
		plan, err := newAddressPlan(cfg, member, network)
		if err != nil {
			return nil, err
		}
		if err = plan.resolve(ctx); err == nil && plan.rule.joining() {
			err = plan.rule.requireSeed(ctx)
		}
		if err == nil {
			return plan, plan.requireKey()
		}
		if plan.rule.joining() && time.Since(began) >= joinTimeout {
			return nil, fmt.Errorf("no usable address after %v: %w", joinTimeout, err)
		}
		if err := awaitRetry(ctx, "an address at which it and the other nodes reach each other", err, reportWait); err != nil {
			return nil, err
		}
	}
}

// awaitRetry reports what a starting node waits for and why, and then delays the next attempt.
func awaitRetry(ctx context.Context, what string, cause error, reportWait func(string)) error {
	if ctx.Err() == nil {
		reportWait(fmt.Sprintf("%s: %v", what, cause))
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(surveyInterval):
		return nil
	}
}

// httpAddress returns where a member listens for --listen. It calls awaitPlan only for a name, and waits for that to resolve.
func httpAddress(ctx context.Context, listen string, awaitPlan func() (*addressPlan, error), reportWait func(string)) (string, error) {
	host, port, _ := net.SplitHostPort(listen) // validated before
	if !isMachineName(host) {
		return listen, nil
	}
	plan, err := awaitPlan()
	if err != nil {
		return "", err
	}
	for {
		ips, err := plan.rule.network.usableAddresses(ctx, host)
		if err == nil {
			return net.JoinHostPort(plan.httpHost(host, ips), port), nil
		}
		if err := awaitRetry(ctx, fmt.Sprintf("the name %q of --listen to resolve", host), err, reportWait); err != nil {
			return "", err
		}
	}
}

// httpHost returns the node's address for other nodes if a name stands for it, because routers must reach it too.
// Otherwise it returns the name.
func (p *addressPlan) httpHost(name string, ips []netip.Addr) string {
	for _, ip := range []netip.Addr{p.gossip.bind, p.gossip.public} {
		standsForIt := slices.Contains(ips, ip) || len(withoutLoopback(ips)) == 0
		if p.sharesHTTPHost && standsForIt && slices.Contains(p.rule.machineAddresses(), ip) {
			return ip.String()
		}
	}
	return name
}

// choosePorts checks that the node can listen. A free port replaces one that is in use only if the system had
// picked it, or if it is a joining node's default. A firewall rule may name any other port.
func (p *addressPlan) choosePorts() error {
	var probes portProbes
	defer probes.close()
	joining := len(p.cfg.Seeds) > 0 && !p.cfg.InitialMembers
	for _, e := range p.endpoints() {
		anyPort := joining && e.origin == fromDefault
		if anyPort && p.cfg.portOffset == 0 && seedOwnsDefaults(p.cfg.Seeds, cmp.Or(e.name, e.bind.String())) {
			e.port = "0"
		}
		datagrams := e == &p.gossip
		port, err := probes.listen(e.bound(), datagrams)
		if err != nil && (anyPort || e.picked) {
			e.port = "0"
			port, err = probes.listen(e.bound(), datagrams)
		}
		if err != nil && e.origin == fromSaved {
			err = fmt.Errorf("%w. This address is saved in the data directory; stop the process that uses it, or set another address", err)
		}
		if err != nil {
			return fmt.Errorf("--%s: %w", e.flag, err)
		}
		e.picked = e.picked || e.port == "0"
		e.port = port
	}
	return nil
}

// bound is where the node listens. It has no name, so no later lookup can lead past the check of the key.
func (e endpoint) bound() string { return net.JoinHostPort(e.bind.String(), e.port) }

// reached is the IP address and port to which other nodes connect.
func (e endpoint) reached() string { return net.JoinHostPort(e.public.String(), e.port) }

// announced is for the Raft and HTTP addresses in the member list. It keeps a name, which a certificate may cover.
func (e endpoint) announced() string {
	if e.public != e.bind {
		return e.reached()
	}
	return e.saved()
}

func (e endpoint) saved() string { return net.JoinHostPort(cmp.Or(e.name, e.bind.String()), e.port) }

// toSave returns what a restart needs to choose the same addresses.
func (p *addressPlan) toSave() addresses {
	a := addresses{Gossip: p.gossip.saved(), Raft: p.raft.saved(), Link: p.link.saved(), Label: p.cfg.Label, SharesHTTPHost: p.sharesHTTPHost}
	a.Picked = pickedPorts{Gossip: p.gossip.picked, Raft: p.raft.picked, Link: p.link.picked}
	if a.Gossip != p.gossip.reached() || isMachineName(bareHost(p.cfg.Advertise)) {
		a.Public = p.gossip.public
	}
	return a
}

// resolveSeed implements gossip.Config.Resolve.
func (p *addressPlan) resolveSeed(ctx context.Context, host string) ([]netip.Addr, error) {
	return p.rule.seedAddresses(ctx, host, p.gossip.public)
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

// listen checks that addr can be bound, also on UDP if datagrams is set, and returns the bound port.
func (p *portProbes) listen(addr string, datagrams bool) (port string, err error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return "", fmt.Errorf("cannot listen on %s: %w", addr, err)
	}
	*p = append(*p, l)
	at := l.Addr().String()
	if datagrams {
		u, err := net.ListenPacket("udp", at)
		if err != nil {
			return "", fmt.Errorf("cannot listen on %s (udp): %w", at, err)
		}
		u.Close()
	}
	_, port, err = net.SplitHostPort(at)
	return port, err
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
