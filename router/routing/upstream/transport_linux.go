package upstream

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// limitRetransmission makes deadAfter apply while sent data is unacknowledged. Linux sends no keep-alive probes in
// that state, and would retransmit for 15 minutes.
func limitRetransmission(_, _ string, conn syscall.RawConn) error {
	return conn.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds())) // a sandbox may lack it
	})
}

// seesClosure says that isQuiet works on this system, which direct exchanges require.
const seesClosure = true

// isQuiet reports whether an idle connection has received nothing: no data, and no close from its peer.
func isQuiet(conn syscall.Conn) (quiet bool) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		var b byte
		// See package rawconn for the reason of a raw call.
		_, _, errno := unix.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(&b)), 1)
		quiet = errno == unix.EAGAIN
	})
	return quiet && err == nil
}
