//go:build unix

package rawconn

import "syscall"

// ResetOnClose is a net.Dialer.Control that makes the socket end with a reset. A normal close keeps the port for a
// minute. Setting the option after the dial is too late: a dial that times out may close an established connection.
func ResetOnClose(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(fd uintptr) {
		// The connection works without the option.
		_ = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	})
}
