package zmq

import (
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

// A PONG overtakes the publisher's queue, but not its socket buffer. That buffer is full while the queue has
// messages, and holds more than drainedBytes.
const drainedBytes = 4 << 10

// flow is the part of a connection that implements transport.Socket. The loop goroutine owns it.
type flow struct {
	paused, unbuffered bool // see SetIntake
	tcpWindow          receiveWindow
	pausedSweeps       int    // sweeps while paused since the latest PONG; the publisher may take as long to resume
	awaitsPong         bool   // the latest Ping is unanswered
	pingNumber         uint32 // of the latest Ping; it is the PING's context
	pingOffset         int64  // the bytes that had arrived when it was sent
	pingedAt           time.Time
	reportsPong        bool      // the handler has asked for that Ping, and not the audit
	drainedAt          time.Time // a Ping has shown that all that was published before this time is delivered
}

// CanPing implements transport.Socket.
func (d *dialer) CanPing() bool { return d.conn != nil && d.conn.canPing() }

func (c *conn) canPing() bool { return c.established && framing.HasHeartbeat(c.greeting) }

// Ping implements transport.Socket.
func (d *dialer) Ping() {
	if d.CanPing() {
		d.conn.reportsPong = true
		d.conn.beginPing(time.Now())
	}
}

// beginPing replaces an unanswered Ping.
func (c *conn) beginPing(now time.Time) {
	c.pingNumber++
	c.awaitsPong = true
	c.pingOffset = c.received + int64(c.unread())
	c.pingedAt = now
	c.sendPing()
}

// sendPing repeats the context of an unanswered Ping, because libzmq responds only to the latest PING.
func (c *conn) sendPing() {
	if !c.awaitsPong {
		c.send(ping)
		return
	}
	c.send(framing.AppendFrame(nil, framing.Command, binary.BigEndian.AppendUint32(pingBody(), c.pingNumber)))
}

// pong handles a PONG that at most offset bytes have preceded.
func (c *conn) pong(context []byte, offset int64) {
	if !c.awaitsPong || len(context) != 4 || binary.BigEndian.Uint32(context) != c.pingNumber {
		return
	}
	c.awaitsPong, c.pausedSweeps = false, 0
	ahead := offset - c.pingOffset
	drained := ahead < drainedBytes || c.tcpWindow.inFlight(ahead, time.Since(c.pingedAt))
	if drained {
		c.drainedAt = c.pingedAt
	}
	if c.reportsPong {
		c.reportsPong = false
		c.subscription.OnPong(drained)
	}
}

// SetIntake implements transport.Socket.
func (d *dialer) SetIntake(paused, buffer bool) {
	c := d.conn
	if c == nil || c.hungUp || c.paused == paused && c.unbuffered != buffer {
		return
	}
	wasPaused := c.paused
	c.paused, c.unbuffered = paused, !buffer
	c.tcpWindow.open(c.fd)
	if paused {
		c.onPausedInput()
	} else if wasPaused {
		c.since = c.loop.lastPoll
		c.loop.enqueue(&c.watched)
	}
}

func (c *conn) onPausedInput() {
	switch {
	case c.unbuffered && !c.loop.congested && !c.tcpWindow.lacksMemory(): // neither bandwidth nor memory is short
		c.tcpWindow.release(c.fd)
	case c.unbuffered:
		c.tcpWindow.close(c.fd)
	case c.unread() >= minReadAhead:
		c.readAhead()
	}
}

// SetCongested implements transport.Loop.
func (l *loop) SetCongested(congested bool) {
	if congested == l.congested {
		return
	}
	l.congested = congested
	for c := range l.conns {
		if c.role.keepAlive || c.noHeartbeat {
			c.setUserTimeout()
		}
	}
}

// setUserTimeout sets how long the kernel waits for an acknowledgement before it closes the connection.
func (c *conn) setUserTimeout() {
	timeout := unreachableAfter
	if c.loop.congested {
		timeout = pingTTL
	}
	_ = unix.SetsockoptInt(c.fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
}
