package zmq

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

const (
	// readSize bounds one read into the loop's buffer or a backlog.
	readSize = 64 << 10
	// minDirectRead and maxDirectRead bound reads into a message's own buffer. Below the minimum,
	// the copy costs less than a further system call.
	minDirectRead, maxDirectRead = 16 << 10, 1 << 20
	// clockEvery is the number of messages after which a connection checks whether the turn is over.
	clockEvery = 64
	// maxHandshakeFrame bounds the peer's READY command.
	maxHandshakeFrame = 8 << 10
)

const swapHint = "check that the event and replay endpoints are not swapped, and that the port ranges of ranks do not overlap"

// socketUses names the socket types by what engines use them for.
var socketUses = map[string]string{"PUB": "an event", "XPUB": "an event", "ROUTER": "a replay"}

var errProtocol = errors.New("ZMTP violation")

// role describes the local side of a connection. It is immutable once a connection uses it.
type role struct {
	handshake    []byte        // sent when TCP connects
	peerTypes    []string      // acceptable ZeroMQ socket types
	maxMessage   int64         // limit for one frame after the handshake, in bytes
	readAhead    int64         // size at which the connection stops adding to its backlog, in bytes
	lowPriority  bool          // set for replays, which are drained after live streams
	keepAlive    bool          // see setKeepAlive
	subscription *subscription // nil for a replay
}

// connHandler receives the events of connections, in order.
type connHandler interface {
	// ready reports a completed handshake.
	ready(c *conn)
	// deliver gets the frames of one message, valid until it returns.
	deliver(frames [][]byte)
	// lost reports the end of a connection after its last message. The connection is closed.
	lost(c *conn, err error)
}

// conn is one non-blocking TCP or Unix connection that speaks ZMTP. All fields belong to the loop goroutine.
type conn struct {
	watched
	loop    *loop
	role    *role
	handler connHandler // the dialer or listener that created the connection
	// subscription equals role.subscription. Delivering to it directly saves a cache miss per message.
	subscription *subscription

	connecting  bool            // connect(2) is in progress
	established bool            // the handshake is complete
	greeting    []byte          // the peer's greeting, as far as it has arrived
	decoder     framing.Decoder // splits the input after the greeting into messages
	unsent      []byte          // output that the kernel has not accepted yet
	withheld    []byte          // the end of our handshake, which waits for the peer's; see dialer.peerFirst

	readable bool    // the kernel may hold unread bytes
	hungUp   bool    // the peer has closed, so a short read does not prove that there is no more
	readErr  error   // ends the connection once the backlog is consumed
	backlog  backlog // input that was read ahead and not yet decoded
	lateness
	flow
	fetched []byte // input that loop.fetch has read and drain has not yet consumed

	// Heartbeat state. Time is counted in sweeps, so that a stall of the loop does not time the peer out.
	// age counts the sweeps since the connection was created. unanswered counts the sweeps without input
	// since a PING was due; it is 0 while no response is awaited.
	age, unanswered int
	pingPhase       int  // random offset that spreads the PINGs of connections over pingSweeps
	sweepPart       int  // random; see sweepParts
	pinged          bool // the peer has sent a PING since our last one was due
	pings           bool // the peer has ever sent a PING
	delivered       bool // a message has arrived since our last PING was due
	noHeartbeat     bool // the peer may ignore a PING or treat it as an error
}

// newConn adds a descriptor to the loop. It closes fd on failure. The caller begins the handshake.
func (l *loop) newConn(fd int, r *role, h connHandler, connecting bool) (*conn, error) {
	c := &conn{loop: l, role: r, handler: h, subscription: r.subscription, connecting: connecting, pingPhase: rand.IntN(pingSweeps)}
	c.sweepPart = rand.IntN(sweepParts)
	c.decoder.MaxFrame = maxHandshakeFrame
	c.lowPriority, c.backlog.pool = r.lowPriority, &l.streamSegments
	if r.lowPriority {
		c.backlog.pool = &l.replaySegments
	}
	if err := l.watch(&c.watched, c, fd, unix.EPOLLIN|unix.EPOLLOUT|unix.EPOLLRDHUP); err != nil {
		unix.Close(fd)
		return nil, err
	}
	if r.keepAlive {
		c.setKeepAlive()
	}
	l.conns[c] = struct{}{}
	l.scheduleSweep()
	return c, nil
}

// setKeepAlive makes the kernel detect a network partition: 4 s after the last packet, or after
// a PING sent in the first 2 s. The peer's kernel responds, so a busy process cannot trigger it.
func (c *conn) setKeepAlive() {
	fd := c.fd
	// These fail on a Unix socket, which needs none of them.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, 1)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, 1)
	c.setUserTimeout()
}

// peerUnreachable reports whether a keepalive probe has been unanswered for a whole interval.
// Sending data then would restart the kernel's timeout and almost double the detection time.
func peerUnreachable(fd int) bool {
	var info unix.TCPInfo
	size := uint32(unsafe.Sizeof(info))
	_, _, errno := unix.RawSyscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.IPPROTO_TCP, unix.TCP_INFO, uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	return errno == 0 && info.Probes >= 2
}

// close ends the connection without notifying its handler.
func (c *conn) close() {
	if c.closed {
		return
	}
	c.loop.unwatch(&c.watched)
	delete(c.loop.conns, c)
	unix.Close(c.fd)
	if c.loop.delivering != c { // otherwise a handler still uses frames in the backlog
		c.backlog.clear()
	}
}

// fail closes the connection and reports err to its handler.
func (c *conn) fail(err error) {
	c.close()
	c.handler.lost(c, err)
}

// send writes b, or buffers it until the socket is writable. Write errors surface as read errors.
func (c *conn) send(b []byte) {
	c.unsent = append(c.unsent, b...)
	c.flush()
}

// flush writes as much of unsent as the socket accepts. A write error discards the remainder.
func (c *conn) flush() {
	for len(c.unsent) > 0 && !c.connecting {
		n, err := transfer(unix.SYS_SENDTO, c.fd, c.unsent, unix.MSG_NOSIGNAL)
		if err == unix.EAGAIN {
			return
		}
		if c.unsent = c.unsent[n:]; err != nil || len(c.unsent) == 0 {
			c.unsent = nil
		}
	}
}

// transfer calls sendto or recvfrom without notifying the runtime: the socket never blocks.
func transfer(call uintptr, fd int, b []byte, flags uintptr) (int, error) {
	for {
		n, _, errno := unix.RawSyscall6(call, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), flags, 0, 0)
		if errno == 0 {
			return int(n), nil
		}
		if errno != unix.EINTR {
			return 0, errno
		}
	}
}

// signalled implements pollable.
func (c *conn) signalled(events uint32) {
	if c.connecting && events&unix.EPOLLERR != 0 {
		// A write would consume the error, and the next read would look like a close by the peer.
		if code, _ := unix.GetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_ERROR); code != 0 {
			c.readErr = unix.Errno(code)
		}
	}
	if events&unix.EPOLLOUT != 0 && c.readErr == nil {
		c.connecting = false
		c.flush()
	}
	if events&^unix.EPOLLOUT == 0 {
		return
	}
	c.readable = true
	c.hungUp = c.hungUp || events&(unix.EPOLLRDHUP|unix.EPOLLHUP|unix.EPOLLERR) != 0
	c.paused = c.paused && !c.hungUp
	if c.paused {
		c.onPausedInput()
		return
	}
	if !c.queued {
		c.since = c.loop.audit.horizon
	} else if c.needsReadAhead() {
		c.readAhead()
	}
	c.loop.enqueue(&c.watched)
}

// needsReadAhead reports whether the peer's send queue is at risk of overflowing. An engine sends a whole
// replay at once, but only one live batch per step, so a short live burst can wait in its queue. Buffering
// such a burst would cost a fifth of the CPU of a node that is already behind.
func (c *conn) needsReadAhead() bool {
	return !c.unbuffered && (c.lowPriority || c.loop.lastPoll.Sub(c.loop.caughtUp) >= readAheadAfter) && c.unread() >= minReadAhead
}

// unread returns the number of bytes that wait in the kernel.
func (c *conn) unread() int {
	n, _ := unix.IoctlGetInt(c.fd, unix.SIOCINQ) // 0 on failure
	return n
}

// read fills b from the kernel and returns the number of bytes.
func (c *conn) read(b []byte) int {
	if !c.readable || c.readErr != nil {
		return 0
	}
	n, err := transfer(unix.SYS_RECVFROM, c.fd, b, 0)
	switch {
	case err == unix.EAGAIN:
		c.readable = false
	case err != nil:
		c.readErr = err
	case n == 0:
		c.readErr = io.EOF
	default:
		c.readable, c.unanswered = n == len(b) || c.hungUp, 0
		c.received += int64(n)
		c.tcpWindow.onInput(c.fd, c.received, c.loop.lastPoll)
	}
	return n
}

// readNext reads into the loop's buffer, or reads the remainder of a long frame directly into the decoder's
// assembly buffer. last marks the connection's last read of this turn. That read stops at the end of an
// incomplete frame, so that the next connection can reuse the assembly buffer.
func (c *conn) readNext(last bool) []byte {
	b := c.decoder.Space()
	if len(b) == 0 || len(b) < minDirectRead && !last {
		b = c.loop.scratch
	}
	return b[:c.read(b[:min(len(b), maxDirectRead)])]
}

// readAhead moves bytes from the kernel to the backlog, up to its limits.
func (c *conn) readAhead() {
	for c.established && c.readable && c.readErr == nil && c.backlog.bytes < c.role.readAhead {
		space := c.backlog.freeSpace()
		if space == nil {
			return
		}
		c.backlog.commit(c.read(space))
	}
}

// drain implements pollable.
func (c *conn) drain(until time.Time) (more bool) {
	if c.paused && len(c.fetched) == 0 {
		return false
	}
	l := c.loop
	for call := range readsPerTurn {
		if call > 0 && !time.Now().Before(until) {
			break
		}
		in, buffered := c.backlog.front(readSize), true
		if len(c.fetched) > 0 {
			in, buffered, c.fetched = c.fetched, false, nil
		} else if len(in) == 0 {
			in, buffered = c.readNext(call == readsPerTurn-1), false
		}
		l.delivering = c
		remaining, err := c.consume(in, until)
		if !buffered && len(remaining) > 0 && err == nil && !c.closed && !c.backlog.keep(remaining) {
			remaining, err = c.consume(remaining, until.Add(time.Hour)) // the backlog has no memory, so ignore the deadline
		}
		l.delivering = nil
		if c.closed {
			c.backlog.clear()
			return false
		}
		if buffered {
			c.backlog.discard(len(in) - len(remaining))
		}
		switch {
		case err != nil:
			c.fail(fmt.Errorf("%w: %w", c.violation(), err))
			return false
		case c.paused:
			return false
		case c.backlog.bytes > 0:
		case c.readErr != nil:
			c.fail(c.readErr)
			return false
		case !c.readable:
			return false
		}
	}
	if c.readable && c.needsReadAhead() {
		c.readAhead()
	}
	return true
}

// violation classifies input that breaks the protocol. Before the handshake ends, it shows another kind of peer.
func (c *conn) violation() error {
	if c.established {
		return errProtocol
	}
	return transport.ErrWrongPeer
}

// consume handles the messages in b. It returns the remainder if the turn ends first.
func (c *conn) consume(b []byte, until time.Time) (remaining []byte, err error) {
	l := c.loop
	if n := min(framing.GreetingSize-len(c.greeting), len(b)); n > 0 {
		c.greeting, b = append(c.greeting, b[:n]...), b[n:]
		if err := framing.CheckGreeting(c.greeting); err != nil {
			return nil, err
		}
	}
	for count := 1; len(b) > 0 && !c.closed && err == nil; count++ {
		if count%clockEvery == 0 && !time.Now().Before(until) {
			break
		}
		var kind framing.Kind
		var n int
		l.frames, kind, n, err = c.decoder.Next(l.frames[:0], b)
		b = b[n:]
		switch {
		case kind == framing.Incomplete:
		case !c.established:
			err = c.handshake(kind, l.frames[0])
		case kind == framing.IsCommand:
			c.command(l.frames[0], c.received-int64(len(b)))
		default:
			size := 0
			for _, f := range l.frames {
				size += len(f)
			}
			l.count.messages.Add(1)
			l.count.bytes.Add(uint64(size))
			c.delivered = true
			if c.subscription != nil {
				c.subscription.deliver(l.frames)
			} else {
				c.handler.deliver(l.frames)
			}
		}
	}
	clear(l.frames[:cap(l.frames)])
	c.decoder.Release()
	return b, err
}

// handshake checks the peer's READY command and marks the connection as established.
func (c *conn) handshake(kind framing.Kind, frame []byte) error {
	if kind != framing.IsCommand {
		return framing.ErrNotReady
	}
	properties, err := framing.ParseReady(frame)
	if err != nil {
		return err
	}
	if got := properties["socket-type"]; !slices.Contains(c.role.peerTypes, got) {
		if use := socketUses[got]; use != "" {
			return fmt.Errorf("the peer is %s (%s) socket, expected %s; %s", use, got, c.role.peerTypes[0], swapHint)
		}
		return fmt.Errorf("the peer is a ZeroMQ socket of type %.20q, expected %s; %s", got, c.role.peerTypes[0], swapHint)
	}
	if len(c.withheld) > 0 {
		c.send(c.withheld)
	}
	c.established, c.decoder.MaxFrame = true, c.role.maxMessage
	if c.noHeartbeat = !framing.HasHeartbeat(c.greeting); c.noHeartbeat && !c.role.keepAlive {
		c.setKeepAlive()
	}
	c.loop.count.connects.Add(1)
	c.handler.ready(c)
	return nil
}
