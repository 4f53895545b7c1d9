package dynamo

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Every response needs a connection of its own, which costs more than the query. Its handshake runs while the request
// is handled, and the response then usually fits into the socket. Such a connection never enters the runtime's poller,
// and wakes no goroutine.

const (
	// dialAttempts is the number of tries to reach a caller, which would wait for ever without a response.
	dialAttempts = 3
	retryDelay   = 50 * time.Millisecond
	// closeEvery is the interval at which the connections of sent responses are checked.
	closeEvery = 50 * time.Millisecond
	// maxLingering bounds their descriptors.
	maxLingering = 256
	noSocket     = -1
)

// beginConnect returns a socket that is connecting to an address, or noSocket.
func beginConnect(to netip.AddrPort) int {
	var address [unix.SizeofSockaddrInet6]byte
	family, ip := unix.AF_INET6, to.Addr().Unmap()
	if ip.Is4() {
		family = unix.AF_INET
		copy(address[4:], ip.AsSlice())
	} else {
		copy(address[8:], ip.AsSlice())
	}
	binary.NativeEndian.PutUint16(address[:], uint16(family))
	binary.BigEndian.PutUint16(address[2:], to.Port())
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return noSocket
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&address)), uintptr(len(address))); errno != 0 && errno != unix.EINPROGRESS {
		unix.Close(fd)
		return noSocket
	}
	return fd
}

// transfer calls sendto or recvfrom on a socket that does not block.
func transfer(call uintptr, fd int, b []byte, flags uintptr) (int, unix.Errno) {
	n, _, errno := unix.RawSyscall6(call, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), flags, 0, 0)
	return max(int(n), 0), errno
}

// deliver sends a response on the result of beginConnect. If that connection fails before its first byte, it dials again.
func (s *Server) deliver(fd int, to netip.AddrPort, wire []byte) (err error) {
	if fd != noSocket {
		sent, errno := transfer(unix.SYS_SENDTO, fd, wire, unix.MSG_NOSIGNAL)
		switch {
		case sent == len(wire) && s.sent.add(fd):
			return nil
		case errno != 0 && errno != unix.EAGAIN:
			unix.Close(fd)
		default:
			_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // for the end of a response in several writes
			if more, err := finish(os.NewFile(uintptr(fd), to.String()), wire[sent:]); sent+more > 0 {
				return err
			}
		}
	}
	for attempt := range time.Duration(dialAttempts) {
		time.Sleep(min(attempt, 1) * retryDelay)
		var conn net.Conn
		if conn, err = dial(context.Background(), to.String()); err == nil {
			_, err = finish(conn, wire)
			break
		}
	}
	return err
}

// finish writes the rest of a response, and waits for the caller to close.
func finish(conn interface {
	io.ReadWriteCloser
	SetDeadline(time.Time) error
}, rest []byte) (n int, err error) {
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(ioTimeout))
	if n, err = conn.Write(rest); err == nil {
		_, _ = io.CopyN(io.Discard, conn, maxHeader)
	}
	return n, err
}

// lingering holds the connections of sent responses. The caller closes first, because TIME_WAIT would otherwise use up
// this host's ports.
type lingering struct {
	mu      sync.Mutex
	sockets []lingerer
	count   int // includes those that a sweep has taken; a sweep is due or running unless it is 0
	open    sync.WaitGroup
}

type lingerer struct {
	fd    int
	since time.Time
}

// add takes over a socket, unless there are too many.
func (l *lingering) add(fd int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count == maxLingering {
		return false
	}
	if l.count++; l.count == 1 {
		l.open.Add(1)
		time.AfterFunc(closeEvery, l.sweep)
	}
	l.sockets = append(l.sockets, lingerer{fd, time.Now()})
	return true
}

func (l *lingering) sweep() {
	l.mu.Lock()
	taken := l.sockets
	l.sockets = nil
	l.mu.Unlock()
	var discarded [256]byte
	left := slices.DeleteFunc(taken, func(x lingerer) bool {
		if n, errno := transfer(unix.SYS_RECVFROM, x.fd, discarded[:], 0); (n > 0 || errno == unix.EAGAIN) && time.Since(x.since) < ioTimeout {
			return false
		}
		_, _, _ = unix.RawSyscall(unix.SYS_CLOSE, uintptr(x.fd), 0, 0)
		return true
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sockets = append(left, l.sockets...)
	if l.count = len(l.sockets); l.count > 0 {
		time.AfterFunc(closeEvery, l.sweep)
	} else {
		l.open.Done()
	}
}
