package zmtp

import (
	"bufio"
	"errors"
	"io"
	"net"
	"syscall"
	"time"
	"unsafe"

	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

const (
	// handshakeFor is how long a connection may take to say whose it is.
	handshakeFor = 5 * time.Second
	// readBuffer holds a message as links pack them, and the frame of a prompt of 16,000 new blocks;
	// longer ones have memory of their own.
	readBuffer = 256 << 10
)

// receive passes on what comes on one connection until that ends.
func (m *mesh) receive(c *net.TCPConn) {
	defer func() {
		c.Close()
		m.mu.Lock()
		delete(m.mu.incoming, c)
		m.mu.Unlock()
	}()
	if name, err := m.read(c); errors.Is(err, errNonsense) {
		m.log.Warn("connection of a peer is given up", "peer", name, "address", c.RemoteAddr(), "error", err)
	}
}

// errNonsense: what came is from no node, or from none that keeps to the limits.
var errNonsense = errors.New("not from a node of this cluster")

func (m *mesh) read(c *net.TCPConn) (name string, err error) {
	if err := errors.Join(keepAlive(c), c.SetReadDeadline(time.Now().Add(handshakeFor))); err != nil {
		return "", err
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return "", err
	}
	in, out := io.Reader(reader{raw}), io.Writer(c)
	if m.security != nil {
		secured, err := m.security.Server(c)
		if err != nil {
			return "", err
		}
		defer secured.Close()
		in, out = secured, secured
	}
	if _, err := out.Write(framing.AppendHandshake(nil, router, m.cfg.Name)); err != nil { // a new socket has room for it
		return "", err
	}
	r := bufio.NewReaderSize(in, maxReady) // all the memory that a stranger gets
	if name, err = readHandshake(r, dealer); err != nil {
		return "", err
	}
	if err := c.SetReadDeadline(time.Time{}); err != nil {
		return name, err
	}
	if p := (*m.peers.Load())[name]; p != nil {
		select {
		case p.greeted <- struct{}{}:
		default:
		}
	}
	r = bufio.NewReaderSize(r, readBuffer)
	flush := func() { (*m.peers.Load())[name].flush() }
	defer flush()
	for {
		if !frameBuffered(r) { // the Handler's replies must not wait for the socket
			flush()
		}
		flags, message, err := readFrame(r, m.cfg.MaxMessage)
		if err != nil {
			return name, err
		}
		if flags&framing.Command == 0 {
			m.handle(name, message)
		}
	}
}

// handle calls the Handler, for one message at a time.
func (m *mesh) handle(from string, message []byte) {
	m.turn.Lock()
	defer m.turn.Unlock()
	if m.ctx.Err() == nil {
		m.cfg.Handler(from, message)
	}
}

// reader reads a socket. It waits in the runtime's poller, and does not tell the runtime of
// the system calls, which never block.
type reader struct{ syscall.RawConn }

// Read implements io.Reader.
func (r reader) Read(b []byte) (n int, err error) {
	var errno syscall.Errno
	waited := r.RawConn.Read(func(fd uintptr) bool {
		for {
			var got uintptr
			got, _, errno = syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
			if errno != syscall.EINTR {
				n = int(got)
				return errno != syscall.EAGAIN
			}
		}
	})
	switch {
	case waited != nil:
		return 0, waited
	case errno != 0:
		return 0, errno
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}
