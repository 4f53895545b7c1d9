package connqueue

import (
	"fmt"
	"net"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// tcpPort accepts connections as bare descriptors. A net.Conn that is closed unread costs more than twice as much.
type tcpPort struct {
	file *os.File // unlike a net.TCPListener, it can wait until the socket is ready
	raw  syscall.RawConn
	addr net.Addr
}

func takeOver(l *net.TCPListener) (*tcpPort, error) {
	defer l.Close()
	file, err := l.File()
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", l.Addr(), err)
	}
	raw, _ := file.SyscallConn() // fails only without a file
	return &tcpPort{file: file, raw: raw, addr: l.Addr()}, nil
}

func (p *tcpPort) Addr() net.Addr { return p.addr }

func (p *tcpPort) Close() error { return p.file.Close() }

func (p *tcpPort) Next(wait bool) (socket, error) {
	var fd uintptr
	var errno unix.Errno
	err := p.raw.Read(func(listening uintptr) (done bool) {
		for errno = unix.EINTR; errno == unix.EINTR || errno == unix.ECONNABORTED; {
			fd, _, errno = unix.RawSyscall6(unix.SYS_ACCEPT4, listening, 0, 0, unix.SOCK_CLOEXEC, 0, 0) // unix.Accept4 allocates an address
		}
		return errno != unix.EAGAIN || !wait
	})
	switch {
	case err != nil: // the file has no deadline
		return nil, p.failure(net.ErrClosed)
	case errno == unix.EAGAIN:
		return nil, nil
	case errno != 0:
		return nil, p.failure(os.NewSyscallError("accept4", errno))
	}
	return descriptor(fd), nil
}

// failure returns an error as package net does, so that http.Server outlasts a lack of descriptors.
func (p *tcpPort) failure(err error) error {
	return &net.OpError{Op: "accept", Net: "tcp", Addr: p.addr, Err: err}
}

// descriptor is a blocking socket, which os.NewFile does not add to the runtime's poller. The calls that
// every connection of a storm needs never wait. They bypass the runtime, for the reason in package rawconn.
type descriptor int

func (d descriptor) Peek() request {
	var head [headBytes]byte
	return requestOf(head[:d.receive(&head[0], headBytes, unix.MSG_PEEK)])
}

// receive returns 0 if there is nothing to read. unix.Recvfrom would allocate an address.
func (d descriptor) receive(to *byte, size, flags uintptr) int {
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(d), uintptr(unsafe.Pointer(to)), size, flags|unix.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		return 0
	}
	return int(n)
}

func (d descriptor) ClientHasClosed() bool {
	poll := unix.PollFd{Fd: int32(d), Events: unix.POLLRDHUP}
	var noWait unix.Timespec
	_, _, _ = unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&poll)), 1, uintptr(unsafe.Pointer(&noWait)), 0, 0, 0)
	return poll.Revents != 0
}

func (d descriptor) Open() (net.Conn, error) {
	file := os.NewFile(uintptr(d), "connection")
	defer file.Close()
	return net.FileConn(file)
}

// Refuse first discards what has arrived. Closing a socket with unread bytes resets the connection.
func (d descriptor) Refuse(response []byte) {
	const allArrived = 1 << 30
	d.receive(nil, allArrived, unix.MSG_TRUNC) // with this flag, TCP needs no buffer
	// MSG_MORE puts the response and the close into one packet. The call fails only if the client has left.
	_ = unix.Send(int(d), response, unix.MSG_MORE|unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	d.Close()
}

func (d descriptor) Close() { _, _, _ = unix.RawSyscall(unix.SYS_CLOSE, uintptr(d), 0, 0) }
