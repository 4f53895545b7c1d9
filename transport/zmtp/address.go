package zmtp

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

const scheme = "tcp://"

// deadPeerTimeout is how long a peer's kernel may be unresponsive before the connection is closed.
const deadPeerTimeout = 15 * time.Second

// peerAddress returns the host:port to dial for an endpoint. It rejects wildcards.
func peerAddress(endpoint string) (string, error) {
	host, port, err := split(endpoint)
	if err == nil && (host == "" || host == "*" || port == 0) {
		err = fmt.Errorf("%w %q: host and port are needed to connect", transport.ErrEndpoint, endpoint)
	}
	return net.JoinHostPort(host, strconv.Itoa(port)), err
}

// bindAddress returns the host:port to bind for an endpoint. The host * means all addresses, and the port *
// means any free port.
func bindAddress(endpoint string) (string, error) {
	host, port, err := split(endpoint)
	if host == "*" {
		host = "0.0.0.0"
	}
	return net.JoinHostPort(host, strconv.Itoa(port)), err
}

func split(endpoint string) (host string, port int, err error) {
	rest, ok := strings.CutPrefix(endpoint, scheme)
	if !ok {
		return "", 0, fmt.Errorf("%w %q: want tcp://host:port", transport.ErrEndpoint, endpoint)
	}
	host, text, err := net.SplitHostPort(rest)
	if err != nil || host == "" || strings.ContainsAny(host, " \t\r\n\x00") {
		return "", 0, fmt.Errorf("%w %q: want tcp://host:port", transport.ErrEndpoint, endpoint)
	}
	if text == "*" {
		return host, 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("%w %q: port %q, want 1 to 65535", transport.ErrEndpoint, endpoint, text)
	}
	return host, int(n), nil
}

// keepAlive makes the kernel close the connection after deadPeerTimeout without a response: by TCP keepalive
// while it is idle, and by TCP_USER_TIMEOUT while data is unacknowledged.
func keepAlive(c *net.TCPConn) error {
	if err := c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: deadPeerTimeout / 3, Interval: deadPeerTimeout / 3, Count: 2}); err != nil {
		return err
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var set error
	err = raw.Control(func(fd uintptr) {
		set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadPeerTimeout.Milliseconds()))
	})
	if err != nil {
		return err
	}
	return set
}
