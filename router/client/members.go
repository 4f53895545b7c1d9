package client

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client/internal/balance"
)

const (
	// listEvery separates two reads of /members, for which a node asks all others.
	listEvery = 3 * time.Second
	// readyFor is how long a probe counts. After a longer pause in the queries, the address may have a new owner.
	readyFor = 10 * time.Second
	// warnAfter failed probes of a live member are more than a restart or a failure detection takes.
	warnAfter = 15
)

var errNotMember = errors.New("the server at this address is not a member of the cluster")

// member is a node that the cluster has listed.
type member struct {
	address string
	cluster []string  // its api.ClusterHeader
	routes  []*Client // one for each name that its certificate may have

	// spreader.mu guards the rest.
	alive    bool    // according to the list
	route    *Client // that passed the latest probe; nil = none
	probing  periodic
	verified time.Time
	failures int // probes in a row that did not reach it while it was alive
	load     balance.Node
}

func (m *member) ready(now time.Time) bool { return m.route != nil && now.Sub(m.verified) < readyFor }

func (m *member) sent(res response) bool { return res.header.Get(api.ClusterHeader) == m.cluster[0] }

func (m *member) closeIdle() {
	for _, route := range m.routes {
		route.Close()
	}
}

// periodic spaces the runs of a background task.
type periodic struct {
	running bool
	began   time.Time
}

func (p *periodic) due(now time.Time, interval time.Duration) bool {
	return !p.running && now.Sub(p.began) >= interval
}

// refresh starts the reads that are due. Standalone and old nodes name no cluster, and get none. The caller holds mu.
func (s *spreader) refresh(now time.Time) {
	if s.listing.due(now, listEvery) && s.given.identity.isDecided() {
		s.listing = periodic{running: true, began: now}
		go s.list()
	}
	for _, m := range s.members {
		if m.probing.due(now, checkEvery) {
			m.probing = periodic{running: true, began: now}
			go s.probe(m, m.route)
		}
	}
}

// list reads the members. It prefers the given addresses, because they decide which cluster is meant.
func (s *spreader) list() {
	listed, res, err := readMembers(s.given, nil)
	if err != nil || res.header.Get("X-Kvcluster-Stale") != "" {
		if m, route := s.anyReady(); m != nil {
			listed, res, err = readMembers(route, m.cluster)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if cluster := res.header.Get(api.ClusterHeader); err == nil && cluster != "" {
		s.adopt(cluster, listed)
		s.refresh(time.Now())
	}
	s.listing.running = false
}

func readMembers(c *Client, cluster []string) (listed []api.Member, res response, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), listEvery)
	defer cancel()
	err = c.do(ctx, call{method: http.MethodGet, path: "/members", cluster: cluster, readOnly: true, background: true}, &res)
	if err == nil {
		err = decode("/members", res.body, &listed)
	}
	return listed, res, err
}

func (s *spreader) anyReady() (*member, *Client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, i := range rand.Perm(len(s.members)) {
		if m := s.members[i]; m.ready(time.Now()) {
			return m, m.route
		}
	}
	return nil, nil
}

// adopt replaces the members, and keeps the state of those that stay. The caller holds mu.
func (s *spreader) adopt(cluster string, listed []api.Member) {
	wanted := map[string]api.Member{} // members that listen only on loopback may all have one address
	for _, l := range listed {
		if (l.Phase == "active" || l.Phase == "returning") && isHostPort(l.HTTP) && !wanted[l.HTTP].Alive {
			wanted[l.HTTP] = l
		}
	}
	if len(wanted) < 2 {
		clear(wanted)
	}
	var next []*member
	for _, m := range s.members {
		if _, stays := wanted[m.address]; stays && m.cluster[0] == cluster {
			next = append(next, m)
		} else {
			m.closeIdle()
		}
	}
	for address := range wanted {
		if !slices.ContainsFunc(next, func(m *member) bool { return m.address == address }) {
			next = append(next, &member{address: address, cluster: []string{cluster}, routes: s.routesTo(address)})
		}
	}
	for _, m := range next {
		m.alive = wanted[m.address].Alive
		m.load.Weight = wanted[m.address].Weight
		if m.load.Weight <= 0 {
			m.load.Weight = 1
		}
	}
	s.members = next
}

func isHostPort(address string) bool {
	u, err := url.Parse("http://" + address)
	return err == nil && net.JoinHostPort(u.Hostname(), u.Port()) == address && u.Hostname() != "" && u.Port() != ""
}

// routesTo returns the clients for a member. They use HTTPS if any given address does. Members advertise IP addresses,
// which certificates often lack, so a certificate for a given name counts too: its holder is already trusted.
func (s *spreader) routesTo(address string) (routes []*Client) {
	opts := s.opts
	opts.Handler = nil
	if opts.MemberToken != nil {
		opts.Token = opts.MemberToken
	}
	scheme := "http://"
	names := []string{""} // the address itself, or the configured ServerName
	for _, base := range s.given.bases {
		u, _ := url.Parse(base) // NewWithOptions has parsed it
		if u.Scheme == "https" {
			scheme = "https://"
			names = append(names, u.Hostname())
		}
	}
	if opts.Transport != nil || opts.TLS != nil && opts.TLS.ServerName != "" {
		names = names[:1]
	}
	for _, name := range slices.Compact(names) {
		if name != "" {
			opts.TLS = withServerName(s.opts.TLS, name)
		}
		route := newClient([]string{scheme + address}, opts, s.proxy)
		route.identity.log = slog.New(slog.DiscardHandler) // probe reports an address of another cluster
		routes = append(routes, route)
	}
	return routes
}

func withServerName(cfg *tls.Config, name string) *tls.Config {
	if cfg == nil {
		return &tls.Config{ServerName: name}
	}
	cfg = cfg.Clone()
	cfg.ServerName = name
	return cfg
}

// probe finds out whether a member is ready and has a quorum. last is the route that has worked, or nil.
func (s *spreader) probe(m *member, last *Client) {
	routes := m.routes
	if last != nil {
		routes = []*Client{last}
	}
	ctx, cancel := context.WithTimeout(context.Background(), checkEvery)
	defer cancel()
	route, err := m.findReady(ctx, routes)

	s.mu.Lock()
	defer s.mu.Unlock()
	m.probing.running = false
	m.route = route
	m.verified = time.Now()
	if err == nil || !m.alive {
		m.failures = 0
		return
	}
	m.failures++
	if m.failures == warnAfter {
		s.given.identity.log.Warn("an index node gets no queries from this process; check its --listen, its certificate and the network", "address", m.address, "error", err)
	}
}

// findReady returns the route to a ready member, and an error only if it cannot reach or verify the member. It sends
// no token, because anything may listen at the address.
func (m *member) findReady(ctx context.Context, routes []*Client) (_ *Client, err error) {
	for _, route := range routes {
		var res response
		res, err = route.roundTrip(ctx, route.bases[0], &call{method: http.MethodGet, path: "/ready?check=quorum", background: true}, http.Header{})
		_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
		switch {
		case untrusted:
			continue
		case err != nil || res.status == http.StatusServiceUnavailable:
			return nil, err
		case res.status != http.StatusOK || !m.sent(res):
			return nil, errNotMember
		}
		return route, nil
	}
	return nil, err
}
