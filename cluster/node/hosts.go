package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// hostRule turns the hosts of a node's flags and seeds into IP addresses. Listening, advertising and reaching
// the seeds all use it, so they agree:
//
//   - An IP address stands for itself, and localhost for loopback.
//   - A member keeps its address for as long as the name has it.
//   - Any other name that resolves only to loopback stands for this machine, as does no name. Debian gives a
//     machine's own name the address 127.0.1.1. This machine's address is the one on the route to the seeds.
//   - All nodes use one address family: the one in which the seeds listen, or else one that all seeds have.
//
// An error says what is missing. That may appear later, so a hostRule serves one attempt and caches its lookups.
type hostRule struct {
	network    hostNetwork
	seeds      []string
	bootstraps bool // the seeds are the initial members of the cluster
	member     bool
	// known is the address at which other nodes know this one. It is invalid if none is saved or chosen yet.
	known netip.Addr

	resolved map[string]resolution
	routed   *route
}

type resolution struct {
	ips []netip.Addr
	err error
}

type route struct {
	from netip.Addr
	err  error
}

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// joining reports whether the node is new and its seeds are members that already run.
func (r *hostRule) joining() bool { return !r.member && !r.bootstraps && len(r.seeds) > 0 }

// pick returns the address that a host of this node stands for. A wildcard stands for this machine.
func (r *hostRule) pick(ctx context.Context, host string) (netip.Addr, error) {
	var ips []netip.Addr
	if host != "" && !isWildcard(host) {
		var err error
		if ips, err = r.resolve(ctx, host); err != nil {
			return netip.Addr{}, err
		}
		if !isMachineName(host) {
			return ips[0], nil
		}
	}
	if ip, kept := r.keptAddress(ctx, ips); kept {
		return ip, nil
	}
	if named := withoutLoopback(ips); len(named) > 0 {
		return r.pickAmong(ctx, named)
	}
	if len(r.seeds) == 0 {
		if host == "" {
			return loopback, nil
		}
		return r.onlyAddress(host, ips)
	}
	from, err := r.towardSeeds(ctx)
	if from.IsLoopback() && len(ips) > 0 { // all nodes are on this machine, and look for this one by its name
		return ips[0], nil
	}
	return from, err
}

// keptAddress returns the address at which the node is known, if a host with these addresses still stands for it.
func (r *hostRule) keptAddress(ctx context.Context, ips []netip.Addr) (ip netip.Addr, kept bool) {
	ip = r.known
	if !ip.IsValid() && r.member && len(ips) > 0 {
		ip = ips[0] // the choice of a release that did not save it
	}
	switch {
	case ip.IsLoopback():
		return ip, slices.Contains(ips, ip) && r.remoteSeed(ctx) == ""
	case len(withoutLoopback(ips)) == 0:
		return ip, slices.Contains(r.network.addresses(), ip)
	}
	return ip, slices.Contains(ips, ip)
}

// pickAmong returns the address of a name that is most like the known one, or like the one on the route to the seeds.
func (r *hostRule) pickAmong(ctx context.Context, named []netip.Addr) (netip.Addr, error) {
	like := r.known
	if !like.IsValid() && len(named) > 1 && len(r.seeds) > 0 {
		var err error
		if like, err = r.towardSeeds(ctx); err != nil {
			return netip.Addr{}, err
		}
	}
	named = narrow(named, func(ip netip.Addr) bool { return ip == like })
	named = narrow(named, func(ip netip.Addr) bool { return ip.BitLen() == like.BitLen() })
	return narrow(named, r.isLocal)[0], nil
}

// onlyAddress returns this machine's address if it has just one, which needs no route to tell it from others.
func (r *hostRule) onlyAddress(host string, ips []netip.Addr) (netip.Addr, error) {
	own := narrow(r.machineAddresses(), netip.Addr.Is4)
	if len(own) == 1 {
		return own[0], nil
	}
	if len(ips) > 0 {
		host = fmt.Sprintf("%s (%s here)", host, ips[0])
	}
	return netip.Addr{}, fmt.Errorf("other machines cannot connect to %s, and this machine has the addresses %v; give one IP address instead", host, own)
}

// towardSeeds returns this machine's address on the route to the seeds.
func (r *hostRule) towardSeeds(ctx context.Context) (netip.Addr, error) {
	if r.routed == nil {
		targets, err := r.seedTargets(ctx)
		r.routed = &route{err: err}
		if err == nil {
			r.routed.from, r.routed.err = r.sourceFor(targets)
		}
	}
	return r.routed.from, r.routed.err
}

// sourceFor returns the local address from which this machine reaches one of the targets.
func (r *hostRule) sourceFor(targets []netip.AddrPort) (netip.Addr, error) {
	var listed []netip.Addr // where the other initial members look for this one
	for _, target := range targets {
		if r.bootstraps && r.isLocal(target.Addr()) {
			listed = append(listed, target.Addr())
		}
	}
	var errs []error
	for _, target := range narrow(targets, func(t netip.AddrPort) bool { return !r.isLocal(t.Addr()) }) {
		from, err := r.network.source(target)
		switch {
		case err != nil:
			errs = append(errs, fmt.Errorf("no route to the seed %s: %w", target, err))
		case from.IsLinkLocalUnicast() && !target.Addr().IsLinkLocalUnicast():
			errs = append(errs, fmt.Errorf("the route to the seed %s has only the link-local address %s", target, from))
		case len(listed) > 0 && !slices.Contains(listed, from):
			return listed[0], nil
		default:
			return from, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("%w; check this machine's network, or set --host to its IP address", errs[0])
}

// seedTargets returns the seeds' addresses in the family that the cluster uses. They are on loopback only if all are.
// The routes of this machine do not decide the family, because one family's may appear later at boot.
func (r *hostRule) seedTargets(ctx context.Context) ([]netip.AddrPort, error) {
	seeds, unresolved := r.resolveSeeds(ctx)
	if len(seeds) == 0 {
		return nil, unresolved
	}
	seeds = narrow(seeds, seed.beyondLoopback)
	if !seeds[0].beyondLoopback() && unresolved != nil && r.bootstraps {
		return nil, unresolved
	}
	var all []netip.AddrPort
	for _, s := range seeds {
		ips := narrow(s.ips, isBeyondLoopback)
		if r.joining() && isMachineName(s.host) && !s.beyondLoopback() { // the seed may have chosen either
			ips = append(r.machineAddresses(), ips...)
		}
		for _, ip := range ips {
			all = append(all, netip.AddrPortFrom(ip, s.port))
		}
	}
	if oneKind(all...) {
		return all, nil
	}
	listening := r.listening(ctx, all)
	switch {
	case len(listening) > 0 && oneKind(listening...):
		return narrow(all, func(t netip.AddrPort) bool { return oneKind(t, listening[0]) }), nil
	case len(listening) == 0 && r.joining() && !all[0].Addr().IsLoopback():
		return nil, fmt.Errorf("no seed accepts connections at %v; check that one runs there", all)
	case len(listening) == 0 && unresolved != nil:
		return nil, unresolved
	}
	for _, family := range []func(netip.Addr) bool{netip.Addr.Is4, netip.Addr.Is6} {
		lacksFamily := func(s seed) bool { return !slices.ContainsFunc(narrow(s.ips, isBeyondLoopback), family) }
		if !slices.ContainsFunc(seeds, lacksFamily) {
			return narrow(all, func(t netip.AddrPort) bool { return family(t.Addr()) }), nil
		}
	}
	return nil, fmt.Errorf("the seeds have no address family in common (%v); give all of them IPv4 addresses, or all IPv6", all)
}

// oneKind reports whether all addresses are of one family, and either all or none are on loopback.
func oneKind(all ...netip.AddrPort) bool {
	first := all[0].Addr()
	return !slices.ContainsFunc(all, func(t netip.AddrPort) bool {
		return t.Addr().Is4() != first.Is4() || t.Addr().IsLoopback() != first.IsLoopback()
	})
}

// listening returns the addresses that accept a connection.
func (r *hostRule) listening(ctx context.Context, all []netip.AddrPort) (open []netip.AddrPort) {
	accepted := make([]bool, len(all))
	var wg sync.WaitGroup
	for i, target := range all {
		wg.Go(func() { accepted[i] = r.network.accepts(ctx, target) })
	}
	wg.Wait()
	for i, target := range all {
		if accepted[i] {
			open = append(open, target)
		}
	}
	return open
}

// seed is an entry of --seeds that has resolved.
type seed struct {
	host string
	port uint16
	ips  []netip.Addr
}

func (s seed) beyondLoopback() bool { return slices.ContainsFunc(s.ips, isBeyondLoopback) }

// resolveSeeds returns the seeds that resolve, and the error of the first that does not.
func (r *hostRule) resolveSeeds(ctx context.Context) (seeds []seed, unresolved error) {
	for _, address := range r.seeds {
		host, port, _ := net.SplitHostPort(address) // validated before
		ips, err := r.resolve(ctx, host)
		if err != nil {
			unresolved = cmp.Or(unresolved, err)
			continue
		}
		number, _ := net.LookupPort("tcp", port)
		seeds = append(seeds, seed{host, uint16(number), ips})
	}
	return seeds, unresolved
}

// requireSeed fails if no seed resolves.
func (r *hostRule) requireSeed(ctx context.Context) error {
	if seeds, unresolved := r.resolveSeeds(ctx); len(seeds) == 0 {
		return unresolved
	}
	return nil
}

// remoteSeed returns a seed that is on another machine, or "".
func (r *hostRule) remoteSeed(ctx context.Context) string {
	seeds, _ := r.resolveSeeds(ctx)
	for _, s := range seeds {
		if !r.allLocal(s.ips) {
			return s.host
		}
	}
	return ""
}

// seedAddresses returns the addresses at which gossip looks for a seed, given this node's own address.
func (r *hostRule) seedAddresses(ctx context.Context, host string, own netip.Addr) ([]netip.Addr, error) {
	ips, err := r.network.usableAddresses(ctx, host)
	if err != nil {
		return nil, err
	}
	named := withoutLoopback(ips)
	if !isMachineName(host) || own.IsLoopback() {
		return ips, nil
	}
	// In a list of initial members, a name stands for one node. Any other may stand for several on this machine.
	oneNode := r.bootstraps && len(r.seeds) > 1
	if len(named) == 0 || oneNode && r.allLocal(named) && slices.Contains(named, own) {
		return []netip.Addr{own}, nil
	}
	return named, nil
}

// resolve returns the usable addresses of a host, in order and with IPv4 first.
func (r *hostRule) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	found, cached := r.resolved[host]
	if !cached {
		if found.ips, found.err = r.network.usableAddresses(ctx, host); found.err != nil {
			found.err = fmt.Errorf("cannot resolve %q: %w; check the name and this machine's DNS, or give an IP address", host, found.err)
		}
		r.resolved[host] = found
	}
	return found.ips, found.err
}

// machineAddresses returns the addresses of this machine that others may reach.
func (r *hostRule) machineAddresses() []netip.Addr {
	return withoutLoopback(usable(r.network.addresses()))
}

func (r *hostRule) isLocal(ip netip.Addr) bool {
	return ip.IsLoopback() || slices.Contains(r.network.addresses(), ip)
}

func (r *hostRule) allLocal(ips []netip.Addr) bool {
	return !slices.ContainsFunc(ips, func(ip netip.Addr) bool { return !r.isLocal(ip) })
}

// usable sorts addresses, and drops those that cannot be announced. A link-local IPv6 address needs a zone, which
// has a meaning on one machine only. A link-local IPv4 address is a last resort.
func usable(all []netip.Addr) (ips []netip.Addr) {
	for _, ip := range all {
		ip = ip.Unmap()
		if !ip.IsUnspecified() && (ip.Is4() || !ip.IsLinkLocalUnicast()) {
			ips = append(ips, ip)
		}
	}
	if slices.ContainsFunc(ips, netip.Addr.IsGlobalUnicast) {
		ips = slices.DeleteFunc(ips, netip.Addr.IsLinkLocalUnicast)
	}
	slices.SortFunc(ips, netip.Addr.Compare)
	return slices.Compact(ips)
}

func isBeyondLoopback(ip netip.Addr) bool { return !ip.IsLoopback() }

func withoutLoopback(ips []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(ips), netip.Addr.IsLoopback)
}

// narrow returns the preferred elements, or all if none is preferred.
func narrow[T any](all []T, preferred func(T) bool) []T {
	if some := slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !preferred(v) }); len(some) > 0 {
		return some
	}
	return all
}

func isWildcard(host string) bool { return net.ParseIP(host).IsUnspecified() }

// isMachineName reports whether a host is a name, and not one of those that RFC 6761 reserves for loopback.
func isMachineName(host string) bool {
	_, notIP := netip.ParseAddr(host)
	name := "." + strings.ToLower(strings.TrimSuffix(host, "."))
	return host != "" && notIP != nil && !strings.HasSuffix(name, ".localhost")
}

// hostNetwork is what hostRule asks of the operating system.
type hostNetwork struct {
	lookup    func(ctx context.Context, host string) ([]netip.Addr, error)
	addresses func() []netip.Addr                         // of all interfaces
	source    func(to netip.AddrPort) (netip.Addr, error) // the local address on a route; it sends nothing
	accepts   func(ctx context.Context, at netip.AddrPort) bool
}

// usableAddresses returns at least one address of a host, or an error.
func (n hostNetwork) usableAddresses(ctx context.Context, host string) ([]netip.Addr, error) {
	literal, err := netip.ParseAddr(host)
	all := []netip.Addr{literal}
	if err != nil {
		all, err = n.lookup(ctx, host)
	}
	if err != nil {
		return nil, err
	}
	if ips := usable(all); len(ips) > 0 {
		return ips, nil
	}
	return nil, fmt.Errorf("other machines cannot use its link-local or unspecified addresses %v", all)
}

// lookupTimeout bounds the resolution of one name.
const lookupTimeout = 5 * time.Second

var systemNetwork = hostNetwork{
	lookup: func(ctx context.Context, host string) ([]netip.Addr, error) {
		ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if failure, ok := errors.AsType[*net.DNSError](err); ok {
			// The rest has a source port, with which every attempt would be logged as a new reason.
			parts := strings.Split(failure.Err, ": ")
			err = errors.New(parts[len(parts)-1])
		}
		return ips, err
	},
	addresses: func() (ips []netip.Addr) {
		all, _ := net.InterfaceAddrs() // without them, only loopback is known to be local
		for _, a := range all {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				ips = append(ips, prefix.Addr())
			}
		}
		return ips
	},
	source: func(to netip.AddrPort) (netip.Addr, error) {
		c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
		if err != nil {
			return netip.Addr{}, errors.Unwrap(err) // the caller names the address
		}
		defer c.Close()
		return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
	},
	accepts: func(ctx context.Context, at netip.AddrPort) bool {
		dialer := net.Dialer{Timeout: surveyInterval}
		c, err := dialer.DialContext(ctx, "tcp", at.String())
		if err == nil {
			c.Close()
		}
		return err == nil
	},
}
