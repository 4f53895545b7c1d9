package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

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
