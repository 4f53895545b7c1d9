//go:build linux && !race

package rawconn

import (
	"io"
	"net"
	"os"
	"syscall"
	"unsafe"
)

// maxCall bounds the bytes of one buffer in a system call, during which the goroutine cannot be preempted.
const maxCall = 1 << 20

// calls keeps the arguments and results of the calls in progress, so that they allocate nothing.
type calls struct {
	raw         syscall.RawConn
	in, out     transfer
	read, write func(fd uintptr) bool
}

type transfer struct {
	head, tail []byte
	n          int
	errno      syscall.Errno
}

// New takes over an open connection.
func New(tcp *net.TCPConn) *Conn {
	c := &Conn{TCPConn: tcp}
	c.raw, _ = tcp.SyscallConn() // fails only without a connection
	c.read, c.write = c.in.read, c.out.write
	return c
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	c.in.head = b
	n, err := c.finish("read", &c.in, c.raw.Read(c.read))
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (int, error) { return c.WritePair(b, nil) }

// WritePair writes head and then tail, without joining them in memory.
func (c *Conn) WritePair(head, tail []byte) (int, error) {
	c.out.head, c.out.tail = head, tail
	return c.finish("write", &c.out, c.raw.Write(c.write))
}

func (c *Conn) finish(op string, t *transfer, err error) (int, error) {
	n, errno := t.n, t.errno
	*t = transfer{}
	if waiting, ok := err.(*net.OpError); ok {
		waiting.Op = op // net/http recognizes a disconnect by it
	} else if errno != 0 {
		err = &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, errno)}
	}
	return n, err
}

func (t *transfer) read(fd uintptr) (done bool) {
	for {
		n, _, errno := syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(&t.head[0])), uintptr(min(len(t.head), maxCall)))
		if t.errno = errno; errno == 0 {
			t.n = int(n)
		}
		if errno != syscall.EINTR {
			return errno != syscall.EAGAIN
		}
	}
}

func (t *transfer) write(fd uintptr) (done bool) {
	for len(t.head)+len(t.tail) > 0 {
		vectors := [2]syscall.Iovec{{Base: unsafe.SliceData(t.head)}, {Base: unsafe.SliceData(t.tail)}}
		if vectors[0].SetLen(min(len(t.head), maxCall)); len(t.head) <= maxCall {
			vectors[1].SetLen(min(len(t.tail), maxCall))
		}
		put, _, errno := syscall.RawSyscall(syscall.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&vectors)), uintptr(len(vectors)))
		switch t.errno = errno; errno {
		case 0:
			n, ofHead := int(put), min(int(put), len(t.head))
			t.head, t.tail, t.n = t.head[ofHead:], t.tail[n-ofHead:], t.n+n
		case syscall.EINTR:
		default:
			return errno != syscall.EAGAIN
		}
	}
	return true
}
