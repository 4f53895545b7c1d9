package zmq

import (
	"bytes"
	"encoding/binary"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

const (
	// sweepEvery is the interval of conn.sweep.
	sweepEvery = time.Second
	// A loop with more than smallSweep connections divides each sweep into sweepParts, which it spreads over the
	// interval. The pings of thousands at once would make it late.
	smallSweep = 256
	sweepParts = 16

	pingSweeps      = int(heartbeatInterval / sweepEvery)
	timeoutSweeps   = int(heartbeatTimeout / sweepEvery)
	connectSweeps   = int(reconnectMax / sweepEvery)
	handshakeSweeps = 30
	// maxRetransmitSweeps is the longest retransmission timeout of Linux.
	maxRetransmitSweeps = 120
	// A peer that sends messages is known to be alive. It gets only one PING in busyPingEvery, which is
	// enough to renew pingTTL.
	busyPingEvery = 3

	pingName, pongName = "\x04PING", "\x04PONG"
	// maxPingContext is the maximum number of context bytes that a PONG echoes from its PING.
	maxPingContext = 16
	// maxHeartbeatBytes is the size of the longest PING, with its frame header and TTL.
	maxHeartbeatBytes = 2 + len(pingName) + 2 + maxPingContext
)

// ping is the encoded PING command without a context.
var ping = framing.AppendFrame(nil, framing.Command, pingBody())

// pingBody carries pingTTL in tenths of a second.
func pingBody() []byte {
	return binary.BigEndian.AppendUint16([]byte(pingName), uint16(pingTTL/(100*time.Millisecond)))
}

// command handles a PONG, and responds to a PING unless output is still waiting to be sent. It ignores other
// commands. At most offset bytes have preceded it.
func (c *conn) command(body []byte, offset int64) {
	if context, ok := bytes.CutPrefix(body, []byte(pongName)); ok {
		c.pong(context, offset)
	}
	if data, ok := bytes.CutPrefix(body, []byte(pingName)); ok && len(data) >= 2 && len(c.unsent) == 0 {
		c.pinged, c.pings, c.noHeartbeat = true, true, false // libzmq 4.2 to 4.3.2 has heartbeats, but announces 3.0
		context := data[2:min(len(data), 2+maxPingContext)]
		c.send(framing.AppendFrame(nil, framing.Command, append([]byte(pongName), context...)))
	}
}

// sweep sends heartbeats and enforces timeouts. A connection with unprocessed input never times out.
func (c *conn) sweep() {
	c.tcpWindow.limit(c.fd, c.loop.net.largestWindow())
	c.tcpWindow.sweep(c.fd, c.received, c.loop.congested)
	if c.paused {
		c.pausedSweeps = min(c.pausedSweeps+1, maxRetransmitSweeps)
		c.tcpWindow.acceptRetransmissions(c.fd)
	}
	if c.age++; c.queued || c.paused {
		c.unanswered = 0
	} else if c.unanswered > 0 {
		c.unanswered++
	}
	switch {
	case c.connecting && c.age > connectSweeps, !c.established && c.age > handshakeSweeps, c.unanswered > timeoutSweeps+c.pausedSweeps:
		c.fail(unix.ETIMEDOUT)
	case c.paused && c.pings: // the peer's PINGs are not read, but it accepts any input as a response
		if len(c.unsent) == 0 {
			c.sendPing()
		}
	case c.established && !c.noHeartbeat && c.age%pingSweeps == c.pingPhase:
		// The timeout starts even if no PING is sent. Any input resets it, including the peer's own PING.
		c.unanswered = max(c.unanswered, 1)
		busy := (c.delivered || c.paused) && c.age/pingSweeps%busyPingEvery != 0
		if len(c.unsent) == 0 && !c.pinged && !busy && !peerUnreachable(c.fd) {
			c.sendPing()
		}
		c.pinged, c.delivered = false, false
	}
}

// sweepAll sweeps each connection now, or in its part of the interval.
func (l *loop) sweepAll() {
	if len(l.conns) <= smallSweep {
		for c := range l.conns {
			c.sweep()
		}
		return
	}
	var parts [sweepParts][]*conn
	for c := range l.conns {
		parts[c.sweepPart] = append(parts[c.sweepPart], c)
	}
	for i, part := range parts {
		l.AfterFunc(time.Duration(i)*sweepEvery/sweepParts, func() {
			for _, c := range part {
				if !c.closed {
					c.sweep()
				}
			}
		})
	}
}

// scheduleSweep keeps one timer running for all connections of the loop.
func (l *loop) scheduleSweep() {
	if l.sweeping {
		return
	}
	l.sweeping = true
	l.AfterFunc(transport.UntilNextRound(time.Now(), sweepEvery), func() {
		l.sweepAll()
		l.streamSegments.trim()
		l.replaySegments.trim()
		if l.sweeping = false; len(l.conns) > 0 {
			l.scheduleSweep()
		}
	})
}
