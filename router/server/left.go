package server

import (
	"bytes"
	"net"

	"golang.org/x/sys/unix"
)

var (
	queryStart     = []byte("POST /query")
	handshakeStart = []byte{0x16} // of TLS
)

// clientHasLeft reports whether the client has closed an unread TCP connection, and can expect nothing of it. One that has
// closed only its sending side looks the same, and net/http serves all its requests except queries, which it cancels.
func clientHasLeft(c net.Conn) (left bool) {
	if limited, ok := c.(*limitedConn); ok {
		c = limited.TCPConn
	}
	socket, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		return true
	}
	err = socket.Control(func(fd uintptr) {
		if events, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0); events <= 0 {
			return
		}
		head := make([]byte, len(queryStart))
		n, _, _ := unix.Recvfrom(int(fd), head, unix.MSG_PEEK|unix.MSG_DONTWAIT)
		left = n <= 0 || bytes.Equal(head, queryStart) || bytes.HasPrefix(head, handshakeStart)
	})
	return left || err != nil // we have closed it
}
