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

// silent is how long nothing is heard of the other side until a connection is given up.
const silent = 15 * time.Second

// peerAddress takes the address out of an endpoint to connect to.
func peerAddress(endpoint string) (string, error) {
	host, port, err := split(endpoint)
	if err == nil && (host == "" || host == "*" || port == 0) {
		err = fmt.Errorf("%w %q: host and port are needed to connect", transport.ErrEndpoint, endpoint)
	}
	return net.JoinHostPort(host, strconv.Itoa(port)), err
}

// bindAddress takes the address out of an endpoint to bind. * stands for all addresses, and
// for any free port.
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

// keepAlive has the system find out that the other side is gone, whether there is something
// to send or not.
func keepAlive(c *net.TCPConn) error {
	if err := c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: silent / 3, Interval: silent / 3, Count: 2}); err != nil {
		return err
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var set error
	err = raw.Control(func(fd uintptr) {
		set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silent.Milliseconds()))
	})
	if err != nil {
		return err
	}
	return set
}
