package upstream

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// limitRetransmission applies deadAfter while data is unacknowledged. Linux sends no keep-alive probes then, and
// would retransmit for 15 minutes.
func limitRetransmission(_, _ string, conn syscall.RawConn) error {
	return conn.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds())) // a sandbox may lack it
	})
}
