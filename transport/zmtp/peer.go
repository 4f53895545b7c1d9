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
	retryMin = 100 * time.Millisecond
	retryMax = 5 * time.Second
	dialFor  = 5 * time.Second
	// stood is how long a connection must have lasted for the next one to be tried soon.
	stood = time.Second
)

// peer is the connection to one node.
type peer struct {
	mesh          *mesh
	name, address string
	ctx           context.Context
	cancel        context.CancelFunc
	greeted       chan struct{} // of one: the node has connected to this one, so it is running
	batched       atomic.Bool   // mu.batch may have messages

	mu struct {
		sync.Mutex
		conn   *net.TCPConn // nil = there is none
		raw    syscall.RawConn
		sealer *sealer // nil without Network.Security
		out    gather
		batch  []byte // framed messages that wait for a flush; empty without a connection
		// queue is what the socket has not taken, the first perhaps in part. While there is
		// something, a goroutine writes it.
		queue [][]byte
		bytes int64 // of it
	}
}

// run keeps a connection until the peer is forgotten.
func (p *peer) run() {
	defer p.cancel()
	for wait := time.Duration(0); p.delay(wait); wait = min(max(2*wait, retryMin), retryMax) {
		lasted, err := p.connect()
		if lasted > stood {
			wait = 0
		}
		// It is tried again until the log says where that node is, or that it was removed.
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
	case <-p.greeted:
	case <-time.After(wait - retryMin):
	}
	return p.ctx.Err() == nil
}

// connect makes a connection and returns when that is over, or the peer forgotten: how long it
// lasted, and why no longer.
func (p *peer) connect() (lasted time.Duration, err error) {
	d := net.Dialer{Timeout: dialFor}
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
	if err = errors.Join(err, keepAlive(c), c.SetReadDeadline(began.Add(handshakeFor))); err != nil {
		return 0, err
	}
	var s *sealer
	if p.mesh.security != nil {
		s = &sealer{Conn: c}
		if conn, err = p.mesh.security.Client(s); err != nil {
			return time.Since(began), err
		}
		defer conn.Close()
	}
	if err := p.greet(conn); err != nil {
		return time.Since(began), err
	}
	if s != nil {
		s.capture(conn)
	}
	p.use(c, raw, s)
	defer p.use(nil, nil, nil)
	_, err = io.Copy(io.Discard, conn) // nothing comes but the end
	return time.Since(began), err
}

// greet makes sure that the node that is meant listens. A connection on which nobody says so has
// lasted when it is given up, so a node that stood still is reached soon after it goes on.
func (p *peer) greet(c net.Conn) error {
	if _, err := c.Write(framing.AppendHandshake(nil, dealer, p.mesh.cfg.Name)); err != nil {
		return err
	}
	name, err := readHandshake(bufio.NewReader(c), router)
	if err == nil && name != p.name {
		return fmt.Errorf("node %s has this address", name)
	}
	return errors.Join(err, c.SetReadDeadline(time.Time{}))
}

// use has messages go over a connection, or over none, and drops what waited for the one before.
func (p *peer) use(c *net.TCPConn, raw syscall.RawConn, s *sealer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.conn, p.mu.raw, p.mu.sealer, p.mu.queue, p.mu.bytes = c, raw, s, nil, 0
	p.mu.batch = nil
}

// maxBatch bounds the bytes of a batch. Beyond it, copying costs more than a write saves.
const maxBatch = 64 << 10

// send writes the batch and a message. With later, it adds the message to the batch if that has room.
func (p *peer) send(parts [][]byte, later bool) bool {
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
	waits := len(p.mu.queue)
	// A message larger than the queue may go alone.
	full := waits > 0 && p.mu.bytes+int64(len(p.mu.batch)+size) > limits.QueueBytes || waits >= transport.MeshQueueMessages
	if p.mu.conn == nil || p.ctx.Err() != nil || full {
		return false
	}
	p.mu.batch = framing.AppendHead(p.mu.batch, 0, size)
	if !later || len(p.mu.batch)+size > maxBatch {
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

// write writes the batch and then parts of size bytes as far as the socket takes them, and queues
// the rest. The caller holds the lock.
func (p *peer) write(parts [][]byte, size int) bool {
	head, written, waits := p.mu.batch, 0, len(p.mu.queue)
	p.mu.batch = head[:0]
	p.batched.Store(false)
	if p.mu.sealer != nil {
		var err error
		if head, err = p.mu.sealer.seal(head, parts); err != nil {
			p.mu.conn.Close()
			return false
		}
		parts, size = nil, 0 // head is now the whole message
	}
	if waits == 0 {
		var err error
		if written, err = p.mu.out.write(p.mu.raw, head, parts); err != nil {
			p.mu.conn.Close() // connect sees to the rest
			return false
		}
		if written == len(head)+size {
			return true
		}
	}
	rest := bytes.Join(append([][]byte{head}, parts...), nil)[written:]
	p.mu.queue = append(p.mu.queue, rest)
	p.mu.bytes += int64(len(rest))
	if c := p.mu.conn; waits == 0 && !p.mesh.begin(func() { p.drain(c) }) {
		return false
	}
	return true
}

// drain writes the queue until it is empty or the connection is lost. Whether it is empty and
// whether this goroutine goes on is decided under one lock: send begins another one where
// the queue is empty.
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

// maxVectors is how many parts Linux takes in one call (UIO_MAXIOV).
const maxVectors = 1024

// gather is the memory to write messages from where their parts lie.
type gather struct {
	vectors []syscall.Iovec
}

// write writes what the socket takes at once.
func (g *gather) write(raw syscall.RawConn, head []byte, parts [][]byte) (n int, err error) {
	g.vectors = append(g.vectors[:0], vector(head))
	for _, b := range parts[:min(len(parts), maxVectors-1)] {
		g.vectors = append(g.vectors, vector(b))
	}
	defer clear(g.vectors) // the parts are the caller's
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
