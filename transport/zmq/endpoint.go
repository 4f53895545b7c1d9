package zmq

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
	"time"

	zmq4 "github.com/pebbe/zmq4"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

// maxIPCPath is sizeof(sockaddr_un.sun_path) minus the terminating zero.
const maxIPCPath = 107

// endpoint is a parsed and validated endpoint string.
type endpoint struct {
	text    string     // as given
	ipc     string     // path, when it is an ipc endpoint
	ipv6    bool       // the host is a bracketed address; only then is IPv6 enabled on a libzmq socket
	name    string     // host to connect to or interface to bind, when it is not an address
	address netip.Addr // the host, when it is an IP address or the wildcard
	port    int        // 0 = chosen by the system
}

// parseEndpoint parses text. It rejects, with a reason, the endpoints that libzmq would refuse with a bare
// "Invalid argument" or accept without ever connecting. bind allows wildcards and a system-chosen port.
func parseEndpoint(text string, bind bool) (endpoint, error) {
	bad := func(format string, args ...any) (endpoint, error) {
		return endpoint{}, fmt.Errorf("%w %q: %s", transport.ErrEndpoint, text, fmt.Sprintf(format, args...))
	}
	scheme, address, ok := strings.Cut(text, "://")
	if !ok {
		return bad("no scheme, want tcp://host:port or ipc://path")
	}
	if strings.ContainsAny(text, " \t\r\n\x00") {
		return bad("blank or control character")
	}
	switch scheme {
	case "ipc":
		switch {
		case address == "":
			return bad("empty path")
		case address == "*" && !bind:
			return bad("a wildcard can only be bound")
		case len(address) > maxIPCPath:
			return bad("path of %d bytes, at most %d fit in a socket address", len(address), maxIPCPath)
		}
		return endpoint{text: text, ipc: address}, nil
	case "tcp":
	default:
		return bad("scheme %q is not supported, want tcp or ipc", scheme)
	}

	colon := strings.LastIndexByte(address, ':')
	if colon < 0 {
		return bad("no port")
	}
	host, port := address[:colon], address[colon+1:]
	e := endpoint{text: text}
	switch {
	case port == "*" || port == "0":
		if !bind {
			return bad("port %s can only be bound", port)
		}
	default:
		n, err := strconv.ParseUint(port, 10, 16)
		if err != nil || n == 0 {
			return bad("port %q, want 1 to 65535", port)
		}
		e.port = int(n)
	}
	if h, bracketed := strings.CutPrefix(host, "["); bracketed {
		h, closed := strings.CutSuffix(h, "]")
		if !closed {
			return bad("no closing bracket")
		}
		a, err := netip.ParseAddr(h)
		if err != nil || !a.Is6() {
			return bad("%q in brackets is not an IPv6 address", h)
		}
		e.ipv6, e.address = true, a
		return e, nil
	}
	switch {
	case host == "":
		return bad("no host")
	case strings.ContainsRune(host, ':'):
		return bad("an IPv6 address must stand in brackets")
	case host == "*" && !bind:
		return bad("a wildcard can only be bound")
	case host != "*" && strings.ContainsAny(host, "*/;@?#[]"):
		return bad("host %q", host)
	}
	switch {
	case host == "*":
		e.address = netip.IPv4Unspecified()
	case dottedDigits(host):
		var err error
		if e.address, err = netip.ParseAddr(host); err != nil {
			return bad("%q is not an IPv4 address", host)
		}
	default:
		e.name = host
	}
	return e, nil
}

// dottedDigits reports whether s has only digits and dots, and so must be meant as an IPv4 address. libzmq
// would look up an invalid one in DNS.
func dottedDigits(s string) bool {
	return strings.Trim(s, "0123456789.") == ""
}

// ipcFile reports whether the endpoint is a socket in the file system.
func (e endpoint) ipcFile() bool {
	return e.ipc != "" && e.ipc != "*" && !strings.HasPrefix(e.ipc, "@")
}

// checkUnused returns ErrAddressInUse if another socket listens on the endpoint's socket file. Binding
// replaces the file, which would silently make the first listener unreachable.
func (e endpoint) checkUnused() error {
	if e.ipcFile() {
		if c, err := net.DialTimeout("unix", e.ipc, time.Second); err == nil {
			c.Close()
			return fmt.Errorf("bind %s: %w", e.text, transport.ErrAddressInUse)
		}
	}
	return nil
}

// localAddress returns the address to bind. It interprets a host name as a network interface.
func (e endpoint) localAddress() (netip.Addr, error) {
	if e.name == "" {
		return e.address, nil
	}
	device, err := net.InterfaceByName(e.name)
	if err != nil {
		return netip.Addr{}, err
	}
	addresses, err := device.Addrs()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().Is4() {
			return p.Addr(), nil
		}
	}
	return netip.Addr{}, fmt.Errorf("interface %s has no IPv4 address", e.name)
}

// socket returns a non-blocking socket, and the endpoint's socket address at the given host.
func (e endpoint) socket(host netip.Addr) (fd int, at unix.Sockaddr, err error) {
	family := unix.AF_UNIX
	switch {
	case e.ipc == "*":
		at = &unix.SockaddrUnix{} // the kernel chooses a name
	case e.ipc != "":
		at = &unix.SockaddrUnix{Name: e.ipc}
	case host.Is4():
		family, at = unix.AF_INET, &unix.SockaddrInet4{Addr: host.As4(), Port: e.port}
	default:
		family, at = unix.AF_INET6, &unix.SockaddrInet6{Addr: host.As16(), Port: e.port, ZoneId: zoneIndex(host.Zone())}
	}
	if fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err != nil {
		return -1, nil, err
	}
	if family != unix.AF_UNIX {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // affects only latency
	}
	return fd, at, nil
}

// zoneIndex returns the interface index of an IPv6 zone, or 0.
func zoneIndex(zone string) uint32 {
	if n, err := strconv.ParseUint(zone, 10, 32); err == nil || zone == "" {
		return uint32(n)
	}
	if device, err := net.InterfaceByName(zone); err == nil {
		return uint32(device.Index)
	}
	return 0
}

// bind binds a publisher's socket.
func (e endpoint) bind(s *zmq4.Socket) error {
	if err := e.checkUnused(); err != nil {
		return err
	}
	if err := s.Bind(e.text); err != nil {
		return e.failed("bind", err)
	}
	return nil
}

// connect connects a publisher's socket.
func (e endpoint) connect(s *zmq4.Socket) error {
	if err := s.Connect(e.text); err != nil {
		return e.failed("connect", err)
	}
	return nil
}

// failed wraps a bind or connect error, in ErrAddressInUse or ErrEndpoint if the endpoint is the cause.
func (e endpoint) failed(op string, err error) error {
	switch zmq4.AsErrno(err) {
	case zmq4.Errno(syscall.EADDRINUSE):
		return fmt.Errorf("%s %s: %w", op, e.text, transport.ErrAddressInUse)
	case zmq4.EMTHREAD, zmq4.ETERM, zmq4.Errno(syscall.EMFILE), zmq4.Errno(syscall.ENFILE), zmq4.Errno(syscall.ENOMEM):
		// A local resource shortage or shutdown does not mean that the endpoint is invalid.
		return fmt.Errorf("%s %s: %w", op, e.text, err)
	}
	return fmt.Errorf("%s: %w %q: %w", op, transport.ErrEndpoint, e.text, err)
}

// tune sets the options of a publisher's socket.
func (e endpoint) tune(s *zmq4.Socket, pings bool, maxMessage int64) error {
	var interval time.Duration
	if pings {
		interval = heartbeatInterval
	}
	return errors.Join(
		s.SetLinger(0),
		s.SetIpv6(e.ipv6),
		s.SetReconnectIvl(reconnectMin),
		s.SetReconnectIvlMax(reconnectMax),
		s.SetTcpKeepalive(1),
		s.SetHeartbeatIvl(interval),
		s.SetHeartbeatTimeout(heartbeatTimeout),
		s.SetHeartbeatTtl(heartbeatTTL),
		s.SetMaxmsgsize(maxMessage),
	)
}
