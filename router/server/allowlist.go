package server

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// AllowList limits the addresses that registrations may name. Host names are matched as text
// and never resolved, because DNS could return another address when a node connects. It is immutable.
type AllowList struct {
	networks []netip.Prefix
	names    []string // exact, or a suffix that starts with a dot
	ipc      bool
	bind     bool
}

// hostName requires a last label that starts with a letter. Resolvers read "127.1" and
// "0x7f000001" as addresses.
var hostName = regexp.MustCompile(`^([a-z0-9_-]+\.)*[a-z][a-z0-9_-]*$`)

// ParseAllowList reads entries of these forms: a CIDR network, an IP address, a host name,
// "*.suffix", "ipc" for ipc:// endpoints, and "bind" for tcp://*:PORT endpoints.
func ParseAllowList(entries []string) (*AllowList, error) {
	l := &AllowList{}
	for _, given := range entries {
		entry := canonicalHost(strings.TrimSpace(given))
		network, notNetwork := netip.ParsePrefix(entry)
		ip, notIP := netip.ParseAddr(entry)
		switch {
		case entry == "":
		case entry == "ipc":
			l.ipc = true
		case entry == "bind":
			l.bind = true
		case notNetwork == nil:
			l.networks = append(l.networks, network)
		case notIP == nil:
			l.networks = append(l.networks, netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen()))
		case hostName.MatchString(strings.TrimPrefix(entry, "*.")):
			l.names = append(l.names, strings.TrimPrefix(entry, "*"))
		default:
			return nil, fmt.Errorf("invalid entry %q: expected a CIDR network, an IP address, a host name, *.suffix, ipc or bind, without a port",
				given)
		}
	}
	return l, nil
}

func canonicalHost(host string) string { return strings.TrimSuffix(strings.ToLower(host), ".") }

// Check refuses a registration that names an address outside the list. A nil list allows all.
func (l *AllowList) Check(r *catalog.Registration) error {
	if l == nil {
		return nil
	}
	refuse := func(field, address string) error {
		return &apiError{
			status: http.StatusForbidden,
			field:  field,
			text:   fmt.Sprintf("%s `%s` is not an allowed engine address; add it to this node's --allow-engines", field, address),
		}
	}
	if !l.allowsEndpoint(r.Endpoint) {
		return refuse("endpoint", r.Endpoint)
	}
	if r.ReplayEndpoint != "" && !l.allowsEndpoint(r.ReplayEndpoint) {
		return refuse("replay_endpoint", r.ReplayEndpoint)
	}
	if u, err := url.Parse(r.ServingURL); r.ServingURL != "" && (err != nil || !l.allowsHost(u.Hostname())) {
		return refuse("serving_url", r.ServingURL)
	}
	if u, err := url.Parse(r.PoolURL); r.PoolURL != "" && (err != nil || !l.allowsHost(u.Hostname())) {
		return refuse("pool_url", r.PoolURL)
	}
	if host, _, err := api.ParsePullAddress(r.PullAddress); err != nil || host != "" && !l.allowsHost(host) {
		return refuse("pull_address", r.PullAddress)
	}
	// A master's HTTP address that is not registered has the host of its endpoint, so the list allows it too.
	for _, standby := range r.Standbys() {
		if !l.allowsEndpoint(standby) {
			return refuse("pool_standbys", standby)
		}
	}
	return nil
}

func (l *AllowList) allowsEndpoint(endpoint string) bool {
	if catalog.Binds(endpoint) {
		return l.bind
	}
	if strings.HasPrefix(endpoint, api.UnindexedEndpoint) { // names no socket
		return true
	}
	scheme, address, _ := strings.Cut(endpoint, "://")
	if scheme != "tcp" {
		return scheme == "ipc" && l.ipc
	}
	host, _, err := net.SplitHostPort(address)
	return err == nil && l.allowsHost(host)
}

// AllowsIP reports whether one of the list's networks and addresses covers ip.
func (l *AllowList) AllowsIP(ip netip.Addr) bool {
	return slices.ContainsFunc(l.networks, func(n netip.Prefix) bool { return n.Contains(ip.Unmap()) })
}

func (l *AllowList) allowsHost(host string) bool {
	if ip, err := netip.ParseAddr(host); err == nil {
		return l.AllowsIP(ip)
	}
	host = canonicalHost(host)
	return hostName.MatchString(host) && slices.ContainsFunc(l.names, func(name string) bool {
		return host == name || name[0] == '.' && strings.HasSuffix(host, name)
	})
}
