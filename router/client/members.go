package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

const (
	// listEvery separates two reads of /members, for which a node asks all others.
	listEvery = 3 * time.Second
	// readyFor is how long a probe counts. After a longer pause in the queries, the address may have a new owner.
	readyFor = 10 * time.Second
	// anonymousListEvery replaces listEvery while no response has named a cluster, as with a standalone node.
	anonymousListEvery = time.Minute
	// probeJitter separates the probes from each other and from the query that starts them, which would delay them.
	probeJitter = checkEvery / 10
)

var (
	errNotMember = errors.New("the server at this address is not a member of the cluster")
	errAnonymous = errors.New("the response lacks the header " + api.ClusterHeader + "; a gateway must pass it on")
)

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
	load     nodeLoad

	failedProbes  streak // that did not reach it while it was alive
	failedQueries streak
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

// refresh starts the reads that are due. The caller holds mu.
func (s *spreader) refresh(now time.Time) {
	if s.listing.due(now, listEvery) && s.given.identity.isDecided() || s.anonymousListDue(now) {
		s.listing = periodic{running: true, began: now}
		go s.list()
	}
	for _, m := range s.members {
		if m.probing.due(now, checkEvery) {
			m.probing = periodic{running: true, began: now}
			delay := time.Duration(0)
			if m.ready(now) {
				delay = rand.N(probeJitter)
			}
			last := m.route
			time.AfterFunc(delay, func() { s.probe(m, last) })
		}
	}
}

// anonymousListDue finds a cluster whose header a gateway removes.
func (s *spreader) anonymousListDue(now time.Time) bool {
	return now.Sub(s.created) >= anonymousListEvery && s.listing.due(now, anonymousListEvery)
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
	s.listing.running = false
	cluster := res.header.Get(api.ClusterHeader)
	switch {
	case err == nil && cluster != "":
		s.failedLists = streak{}
		s.adopt(cluster, listed)
		s.checkZone(listed)
		s.refresh(time.Now())
	case err == nil && len(listed) > 1:
		s.listFailed(errAnonymous)
	case err != nil && s.given.identity.isDecided():
		s.listFailed(err)
	}
}

// listFailed needs mu.
func (s *spreader) listFailed(err error) {
	if s.failedLists.fail(time.Now()) {
		s.given.identity.log.Warn("cannot list the index nodes, so queries do not spread to new ones; GET /members must reach a node", "error", err)
	}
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
		serves := l.Phase == "active" || l.Phase == "returning"
		if serves && isHostPort(l.HTTP) && !wanted[l.HTTP].Alive {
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
	own := canonicalZone(s.opts.Zone)
	for _, m := range next {
		m.alive = wanted[m.address].Alive
		m.load.name = wanted[m.address].Name
		zone := canonicalZone(wanted[m.address].Zone)
		m.load.otherZone = own != "" && zone != "" && zone != own
		m.load.listedWeight = wanted[m.address].Weight
		if m.load.listedWeight <= 0 {
			m.load.listedWeight = 1
		}
	}
	s.members = next
}

// canonicalZone compares names as the cluster's placement does.
func canonicalZone(name string) string {
	return strings.ToLower(strings.TrimSpace(strings.ToValidUTF8(name, "?")))
}

// checkZone warns once if no member is in the client's zone. A dead member counts, so an outage is not
// taken for a wrong name. The caller holds mu.
func (s *spreader) checkZone(listed []api.Member) {
	var zones []string
	for _, l := range listed {
		if zone := canonicalZone(l.Zone); zone != "" {
			zones = append(zones, zone)
		}
	}
	own := canonicalZone(s.opts.Zone)
	missing := own != "" && !slices.Contains(zones, own)
	if missing && !s.zoneMissing {
		slices.Sort(zones)
		s.given.identity.log.Warn("no index node is in this process's zone, so its queries prefer none; give it and its nearest nodes the same --zone",
			"zone", s.opts.Zone, "node_zones", slices.Compact(zones))
	}
	s.zoneMissing = missing
}

func isHostPort(address string) bool {
	u, err := url.Parse("http://" + address)
	if err != nil {
		return false
	}
	return u.Hostname() != "" && u.Port() != "" && net.JoinHostPort(u.Hostname(), u.Port()) == address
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
	began := time.Now()
	route, err := m.findReady(ctx, routes)
	roundTrip := time.Since(began)

	s.mu.Lock()
	defer s.mu.Unlock()
	m.probing.running = false
	m.route = route
	m.verified = time.Now()
	if route != nil {
		_, loads := s.readyExcept(m, m.verified)
		m.load.probed(roundTrip, append(loads, &m.load))
	}
	if err == nil || !m.alive {
		m.failedProbes = streak{}
	} else if m.failedProbes.fail(m.verified) {
		s.warnUnused(m, err)
	}
}

func (s *spreader) warnUnused(m *member, err error) {
	s.given.identity.log.Warn("an index node gets no queries from this process; check its --listen, its certificate, the network and any service mesh",
		"address", m.address, "error", err)
}

// findReady returns the route to a ready member, and an error only if it cannot reach or verify the member. It sends
// no token, because anything may listen at the address.
func (m *member) findReady(ctx context.Context, routes []*Client) (_ *Client, err error) {
	for _, route := range routes {
		var res response
		res, err = route.roundTrip(ctx, 0, &call{method: http.MethodGet, path: "/ready?check=quorum", background: true}, http.Header{})
		_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
		switch {
		case untrusted:
			continue
		case err != nil:
			return nil, err
		case res.header.Get(startingHeader) != "", m.sent(res) && res.status == http.StatusServiceUnavailable:
			return nil, nil
		case !m.sent(res):
			return nil, fmt.Errorf("%w, or a proxy responds in its place (HTTP %d)", errNotMember, res.status)
		case res.status != http.StatusOK:
			return nil, fmt.Errorf("GET /ready: HTTP %d", res.status)
		}
		return route, nil
	}
	return nil, err
}

// Failures that last for warnAfter are more than a restart or a failure detection explains. With rare queries,
// fewer than warnCount may be chance.
const (
	warnAfter = 15 * time.Second
	warnCount = 4
)

// streak counts failures in a row. A success resets it to the zero value.
type streak struct {
	since  time.Time
	count  int
	warned bool
}

// fail reports once per streak that a warning is due.
func (s *streak) fail(now time.Time) (warn bool) {
	if s.count == 0 {
		s.since = now
	}
	s.count++
	if s.warned || s.count < warnCount || now.Sub(s.since) < warnAfter {
		return false
	}
	s.warned = true
	return true
}
