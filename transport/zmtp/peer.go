package zmtp

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

const (
	// retryMin and retryMax bound the back-off between dials.
	retryMin    = 100 * time.Millisecond
	retryMax    = 5 * time.Second
	dialTimeout = 5 * time.Second
	// stableAfter is how long a connection must last to reset the back-off.
	stableAfter = time.Second
)

// peer is the outgoing connection to one node. The fields before batched are immutable after construction.
type peer struct {
	mesh          *mesh
	name, address string
	ctx           context.Context // canceled when the peer is removed or replaced, or the mesh closes
	cancel        context.CancelFunc
	peerConnected chan struct{} // capacity 1; signals an incoming connection from the node, so it is running
	batched       atomic.Bool   // mu.batch may have messages; lets flush skip the lock

	// mu guards the fields that it contains.
	mu struct {
		sync.Mutex
		conn   *net.TCPConn    // nil while no connection is established
		raw    syscall.RawConn // raw access to conn
		sealer *sealer         // nil without Network.Security
		out    vectorWriter    // reused by write
		batch  []byte          // framed messages that wait for a flush; empty without a connection
		// queue holds the data that the socket has not accepted; the first entry may be the tail of a
		// message. A drain goroutine runs while the queue is not empty.
		queue [][]byte
		bytes int64 // total size of queue
	}
}

// run maintains a connection, redialing with back-off, until p.ctx is canceled.
func (p *peer) run() {
	defer p.cancel()
	for wait := time.Duration(0); p.delay(wait); wait = min(max(2*wait, retryMin), retryMax) {
		lasted, err := p.connect()
		if lasted > stableAfter {
			wait = 0
		}
		// Dialing continues until the Raft log gives the node a new address or removes it.
		p.mesh.log.Debug("no connection to a peer", "peer", p.name, "address", p.address, "error", err)
	}
}

// delay waits before a dial, and reports whether the peer is still wanted. A connection from the
// node shortens the wait to retryMin.
func (p *peer) delay(wait time.Duration) bool {
	select {
	case <-p.ctx.Done():
	case <-time.After(min(wait, retryMin)):
	}
	select {
	case <-p.ctx.Done():
	case <-p.peerConnected:
	case <-time.After(wait - retryMin):
	}
	return p.ctx.Err() == nil
}

// connect establishes a connection and blocks until it ends or p.ctx is canceled. It returns how long the
// connection lasted and why it ended.
func (p *peer) connect() (lasted time.Duration, err error) {
	d := net.Dialer{Timeout: dialTimeout}
	conn, err := d.DialContext(p.ctx, "tcp", p.address)
	if err != nil {
		return 0, err
	}
	c := conn.(*net.TCPConn)
	defer c.Close()
	stop := context.AfterFunc(p.ctx, func() { c.Close() })
	defer stop()
	began := time.Now()
	raw, err := c.SyscallConn()
	if err = errors.Join(err, keepAlive(c), c.SetReadDeadline(began.Add(handshakeTimeout))); err != nil {
		return 0, err
	}
	var s *sealer
	if p.mesh.security != nil {
		s = &sealer{Conn: c}
		if conn, err = p.mesh.security.Client(s); err != nil {
			return time.Since(began), err
		}
		defer conn.Close()
		if conn == net.Conn(s) { // it was only checked, and stays unencrypted
			s = nil
		}
	}
	if err := p.handshake(conn); err != nil {
		return time.Since(began), err
	}
	if s != nil {
		s.capture(conn)
	}
	p.setConn(c, raw, s)
	defer p.setConn(nil, nil, nil)
	_, err = io.Copy(io.Discard, conn) // the peer sends nothing, so this waits for the connection to end
	return time.Since(began), err
}

// handshake exchanges ZMTP handshakes and checks that the listener is the expected node. A handshake that
// times out has lasted longer than stableAfter and resets the back-off, so a paused node is reached soon
// after it resumes.
func (p *peer) handshake(c net.Conn) error {
	if _, err := c.Write(framing.AppendHandshake(nil, dealer, p.mesh.cfg.Name)); err != nil {
		return err
	}
	name, err := readHandshake(bufio.NewReader(c), router)
	if err == nil && name != p.name {
		return fmt.Errorf("node %s has this address", name)
	}
	return errors.Join(err, c.SetReadDeadline(time.Time{}))
}

// setConn sets the connection for sending, or none if c is nil. It drops the messages queued for the old one.
func (p *peer) setConn(c *net.TCPConn, raw syscall.RawConn, s *sealer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.conn, p.mu.raw, p.mu.sealer, p.mu.queue, p.mu.bytes = c, raw, s, nil, 0
	p.mu.batch = nil
}

// maxBatch bounds the bytes of a batch. Beyond it, copying costs more than a write saves.
const maxBatch = 64 << 10

// send writes the pending batch followed by one message. If batch is set and the message fits, it appends the
// message to the pending batch instead. It returns false if the message will not be sent.
func (p *peer) send(parts [][]byte, batch bool) bool {
	size := 0
	for _, b := range parts {
		size += len(b)
	}
	limits := &p.mesh.cfg
	if int64(size) > limits.MaxMessage {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	queued := len(p.mu.queue)
	// An empty queue accepts a message that exceeds QueueBytes.
	full := queued > 0 && p.mu.bytes+int64(len(p.mu.batch)+size) > limits.QueueBytes || queued >= transport.MeshQueueMessages
	if p.mu.conn == nil || p.ctx.Err() != nil || full {
		return false
	}
	p.mu.batch = framing.AppendHead(p.mu.batch, 0, size)
	if !batch || len(p.mu.batch)+size > maxBatch {
		return p.write(parts, size)
	}
	for _, b := range parts {
		p.mu.batch = append(p.mu.batch, b...)
	}
	p.batched.Store(true)
	return true
}

// flush writes the batch, if there is one. p may be nil.
func (p *peer) flush() {
	if p == nil || !p.batched.Load() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.batch) > 0 {
		p.write(nil, 0)
	}
}

// write writes the batch followed by parts, which total size bytes. It queues the bytes that the socket does
// not accept, or all of them if the queue is not empty. The caller must hold p.mu.
func (p *peer) write(parts [][]byte, size int) bool {
	head, written, queued := p.mu.batch, 0, len(p.mu.queue)
	p.mu.batch = head[:0]
	p.batched.Store(false)
	if p.mu.sealer != nil {
		var err error
		if head, err = p.mu.sealer.seal(head, parts); err != nil {
			p.mu.conn.Close()
			return false
		}
		parts, size = nil, 0 // head holds all of the ciphertext
	}
	if queued == 0 {
		var err error
		if written, err = p.mu.out.write(p.mu.raw, head, parts); err != nil {
			p.mu.conn.Close() // connect notices the close and cleans up
			return false
		}
		if written == len(head)+size {
			return true
		}
	}
	rest := bytes.Join(append([][]byte{head}, parts...), nil)[written:]
	p.mu.queue = append(p.mu.queue, rest)
	p.mu.bytes += int64(len(rest))
	if c := p.mu.conn; queued == 0 && !p.mesh.spawn(func() { p.drain(c) }) {
		return false
	}
	return true
}

// drain writes the queue until it is empty or the connection is lost. It removes the last entry and decides
// to exit in one critical section. write starts a new drain goroutine whenever it finds the queue empty, so
// two could otherwise run at once.
func (p *peer) drain(c *net.TCPConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.mu.conn == c && len(p.mu.queue) > 0 {
		next := p.mu.queue[0]
		p.mu.Unlock()
		_, err := c.Write(next)
		p.mu.Lock()
		if err != nil {
			c.Close()
			return
		}
		if p.mu.conn == c {
			p.mu.queue = slices.Delete(p.mu.queue, 0, 1)
			p.mu.bytes -= int64(len(next))
		}
	}
}

// maxVectors is the maximum number of buffers in one writev call on Linux (UIO_MAXIOV).
const maxVectors = 1024

// vectorWriter writes the parts of a message with writev, without copying them. It reuses its iovec array.
type vectorWriter struct {
	vectors []syscall.Iovec
}

// write makes one non-blocking writev call and returns the number of bytes that the socket accepted.
func (g *vectorWriter) write(raw syscall.RawConn, head []byte, parts [][]byte) (n int, err error) {
	g.vectors = append(g.vectors[:0], vector(head))
	for _, b := range parts[:min(len(parts), maxVectors-1)] {
		g.vectors = append(g.vectors, vector(b))
	}
	defer clear(g.vectors) // do not keep references to the caller's buffers
	var errno syscall.Errno
	err = raw.Write(func(fd uintptr) bool {
		for {
			var put uintptr
			put, _, errno = syscall.RawSyscall(syscall.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&g.vectors[0])), uintptr(len(g.vectors)))
			if errno != syscall.EINTR {
				n = int(put)
				return true
			}
		}
	})
	switch {
	case err != nil:
		return 0, err
	case errno == syscall.EAGAIN:
		return 0, nil
	case errno != 0:
		return 0, errno
	}
	return n, nil
}

func vector(b []byte) syscall.Iovec {
	v := syscall.Iovec{Base: unsafe.SliceData(b)}
	v.SetLen(len(b))
	return v
}
