package stream

import (
	"context"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// Any host can connect to a bound socket, and a topic is no secret. This file decides whose messages and connection
// events count for a source, because either can clear its blocks:
//
//   - If the worker has a serving URL, only the hosts that its registration names count.
//   - Otherwise a rank keeps the host of its latest batch for as long as that connection lasts.
//
// A peer without an address, as on an ipc socket, always counts. The file's permissions guard that socket.

const (
	lookupTimeout = 10 * time.Second // for all host names of a source
	lookupRetry   = 2 * time.Second
)

// engineHosts are the hosts from which a worker with a serving URL may push.
type engineHosts struct {
	names     []string     // nil = the worker has no serving URL
	addresses []netip.Addr // of names, as last resolved
	lookingUp bool
	lookUpAt  time.Time       // earliest time of the next lookup
	retry     transport.Timer // after a failed lookup; may be nil
}

// hostNames returns the hosts that a worker's registration names, or nil if it has no serving URL. Those of the replay
// endpoints are included, because the ranks behind one URL can run on several hosts.
func hostNames(ranks []catalog.Rank) (names []string) {
	if !slices.ContainsFunc(ranks, func(r catalog.Rank) bool { return r.ServingURL != "" }) {
		return nil
	}
	for _, r := range ranks {
		for _, address := range []string{r.ServingURL, r.ReplayEndpoint} {
			if u, err := url.Parse(address); err == nil && u.Scheme != "ipc" && u.Hostname() != "" {
				names = append(names, u.Hostname())
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// followHostNames applies the registration of a pushing source.
func (s *source) followHostNames() {
	if names := hostNames(s.spec.Ranks); !slices.Equal(names, s.hosts.names) {
		s.hosts = &engineHosts{names: names, addresses: s.hosts.addresses}
		s.lookUpHosts()
	}
}

// lookUpHosts resolves the names off the loop. It runs again when an unknown host appears, because a rescheduled
// engine keeps its name but not its address.
func (s *source) lookUpHosts() {
	h := s.hosts
	l := s.loop
	if h.names == nil || h.lookingUp || l.tl.Now().Before(h.lookUpAt) {
		return
	}
	h.lookingUp = true
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
		defer cancel()
		addresses, complete := resolveAll(ctx, l.m.deps.Resolve, h.names)
		l.tl.Post(func() {
			h.lookingUp = false
			h.lookUpAt = l.tl.Now().Add(l.cfg.RetryMin)
			if s.hosts != h {
				return
			}
			if !complete {
				addresses = append(addresses, h.addresses...) // an outage of DNS must not lock out an engine
				s.retryLookup()
			}
			s.setHostAddresses(addresses)
		})
	}()
}

// retryLookup repeats a failed lookup while the source has no publisher. A Kubernetes pod connects before it is ready,
// and so before its name resolves. Without the retry, its first batch would be lost.
func (s *source) retryLookup() {
	h := s.hosts
	if h.retry != nil {
		h.retry.Stop()
	}
	h.retry = s.loop.tl.AfterFunc(lookupRetry, func() {
		if s.bound != nil && !s.connected {
			s.lookUpHosts()
		}
	})
}

func resolveAll(ctx context.Context, resolve func(context.Context, string) ([]netip.Addr, error), names []string) (all []netip.Addr, complete bool) {
	complete = true
	for _, name := range names {
		addresses, err := resolve(ctx, name)
		complete = complete && err == nil
		all = append(all, addresses...)
	}
	return all, complete
}

// setHostAddresses stores the result of a lookup. If a host that it permits for the first time is already connected,
// that connection counts from now on.
func (s *source) setHostAddresses(addresses []netip.Addr) {
	before := s.hosts.addresses
	slices.SortFunc(addresses, netip.Addr.Compare)
	s.hosts.addresses = slices.Compact(addresses)
	connectedUnnoticed := func(host netip.Addr) bool { return s.bound.hosts[host] > 0 && !slices.Contains(before, host) }
	if s.bound != nil && slices.ContainsFunc(s.hosts.addresses, connectedUnnoticed) {
		s.noteConnect(true)
	}
}

// resolveHost is the default of Deps.Resolve. An engine on this machine can connect from any of its addresses.
func resolveHost(ctx context.Context, host string) ([]netip.Addr, error) {
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	var own []netip.Addr
	interfaces, _ := net.InterfaceAddrs() // without them, only the host's own addresses count
	for _, a := range interfaces {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			own = append(own, prefix.Addr())
		}
	}
	for i, a := range addresses {
		addresses[i] = a.Unmap().WithZone("")
	}
	isOwn := func(a netip.Addr) bool { return a.IsLoopback() || a.IsUnspecified() || slices.Contains(own, a) }
	if slices.ContainsFunc(addresses, isOwn) {
		addresses = append(addresses, own...)
	}
	return addresses, err
}

// namesHost reports whether the registration permits a host.
func (s *source) namesHost(host netip.Addr) bool {
	if s.hosts.names == nil || !host.IsValid() || slices.Contains(s.hosts.addresses, host) {
		return true
	}
	s.lookUpHosts()
	return false
}

// isHeld reports whether the connection that sent the stream's latest batch is still open.
func (st *stream) isHeld() bool { return st.src.bound.peers[st.sender] }

// mayBePublisher reports whether a host can be that of one of the source's publishers.
func (s *source) mayBePublisher(host netip.Addr) bool {
	if s.hosts.names != nil {
		return s.namesHost(host)
	}
	hasSent := func(st *stream) bool { return st.sender.Addr() == host }
	return slices.ContainsFunc(s.streams, hasSent) || !slices.ContainsFunc(s.streams, (*stream).isHeld)
}

// hasPublisher reports whether one of the source's publishers may be connected.
func (s *source) hasPublisher() bool {
	connected := func(host netip.Addr) bool { return s.bound.hosts[host] > 0 }
	switch {
	case s.hosts.names != nil:
		return connected(netip.Addr{}) || slices.ContainsFunc(s.hosts.addresses, connected)
	case len(s.streams) > 0:
		return slices.ContainsFunc(s.streams, func(st *stream) bool { return connected(st.sender.Addr()) })
	}
	return len(s.bound.hosts) > 0
}

// admitHost reports whether the registration permits the sender of the current message.
func (s *source) admitHost() bool {
	host := s.bound.peer.Addr()
	if s.namesHost(host) {
		return true
	}
	s.n.OtherHost++
	s.fail("events from %s are dropped: this worker may push only from %s; if that address is the engine's, name it in the serving URL or a replay endpoint",
		host, strings.Join(s.hosts.names, ", "))
	return false
}

// admitSender reports whether the sender of the current message may feed the stream, and then makes it the stream's.
func (st *stream) admitSender() bool {
	s := st.src
	peer := s.bound.peer
	moved := st.sender.IsValid() && st.sender.Addr() != peer.Addr()
	if moved && s.hosts.names == nil {
		if st.isHeld() {
			s.n.OtherHost++
			s.fail("events from %s are dropped: the publisher at %s holds rank %d; give each engine its own topic", peer.Addr(), st.sender.Addr(), st.rank)
			return false
		}
		s.noteConnect(true) // its connection did not count if it began beside the former one
	}
	st.sender = peer
	s.connected = true
	return true
}
